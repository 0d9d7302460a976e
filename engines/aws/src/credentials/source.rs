//! Chooses the source of credentials. If a profile is selected by name, or the default profile configures credentials, that
//! profile is the only source. Its failure is reported without a fallback, because the next source may belong to another
//! account.

use std::sync::atomic::{AtomicBool, Ordering};

use leasehold_core::Env;
use leasehold_core::credentials::logins::Logins;
use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider, Credential,
    ECSCredentialProvider, EnvCredentialProvider, IMDSv2CredentialProvider, ProcessCredentialProvider,
    RequestSigner, SSOCredentialProvider, StaticCredentialProvider,
};
use reqsign_core::{Context, Error, ProvideCredential, Result, Signer};

use super::io::{Process, variables};
use crate::environment::variable;
use crate::error::causes;
use crate::files::{Files, Section, words};
use crate::profile::Profile;
use crate::{Service, Settings};

const USE_THE_CLI: &str =
    "use a profile with `credential_process = aws configure export-credentials --profile NAME`";
/// The settings by which a profile configures credentials.
const CREDENTIAL_SETTINGS: [&str; 6] = [
    "aws_access_key_id",
    "role_arn",
    "credential_process",
    "sso_account_id",
    "sso_role_name",
    "login_session",
];
/// The settings that say with which credentials `role_arn` is assumed.
const ROLE_SOURCES: [&str; 3] = ["source_profile", "credential_source", "web_identity_token_file"];
const WEB_IDENTITY: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
/// The variables that give a container its own role.
const CONTAINERS: [&str; 3] =
    [WEB_IDENTITY, "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];

/// Returns a warning if the environment configures two identities, and the URL does not choose one.
pub(crate) fn warning(settings: &Settings<'_>) -> Option<String> {
    if settings.login.is_some() || settings.profile.is_some() {
        return None;
    }
    let (profile, is_set) = (Profile::read(None), |name| variable(name).is_some());
    if is_set("AWS_ACCESS_KEY_ID") && is_set("AWS_SECRET_ACCESS_KEY") {
        return profile.is_named.then(|| {
            "AWS_PROFILE is ignored because AWS_ACCESS_KEY_ID is set; unset one of them, or add `profile=` to the engine URL"
                .to_owned()
        });
    }
    (is_set(WEB_IDENTITY) && profile.get("aws_access_key_id").is_some()).then(|| {
        format!(
            "{WEB_IDENTITY} is ignored because the AWS profile `{}` has keys; remove one of them",
            profile.name
        )
    })
}

/// Provides the key in the engine URL.
#[derive(Debug)]
pub(super) struct UrlKey(pub(super) Logins, pub(super) Env);

impl ProvideCredential for UrlKey {
    type Credential = Credential;

    async fn provide_credential(&self, _: &Context) -> Result<Option<Credential>> {
        let login =
            self.0.for_connection(&self.1).await.map_err(|error| Error::config_invalid(error.to_string()))?;
        let key = login.user.clone().zip(login.password.clone());
        Ok(key.map(|(access_key_id, secret_access_key)| Credential {
            access_key_id,
            secret_access_key,
            ..Credential::default()
        }))
    }
}

/// Provides credentials from the environment, a profile, or the role of the container or instance. Its error messages are
/// written for users.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) service: Service,
    /// The profile in the URL.
    pub(super) profile: Option<String>,
    pub(super) region: String,
    /// Whether the default profile has ever been the source. It then remains the source, so that no other identity is used while
    /// its file is being replaced.
    pub(super) had_default: AtomicBool,
}

impl ProvideCredential for Source {
    type Credential = Credential;

    async fn provide_credential(&self, context: &Context) -> Result<Option<Credential>> {
        let selected = Profile::select(Files::read(|_| true), self.profile.as_deref());
        let context = &context.clone().with_env(variables(&selected));
        if self.profile.is_none() && variable("AWS_ACCESS_KEY_ID").is_some() {
            let keys = EnvCredentialProvider::new().provide_credential(context).await?;
            if keys.is_some() {
                return Ok(keys);
            }
        }
        // Earlier releases ignore AWS_DEFAULT_PROFILE. Following it could make this client use another account, and so other
        // locks, than their clients do.
        if !selected.is_named && selected.name != "default" {
            return Err(Error::config_invalid(
                "AWS_DEFAULT_PROFILE is not supported; set AWS_PROFILE, or `profile=` in the engine URL",
            ));
        }
        // As in the AWS CLI, a web identity takes precedence over the default profile's command.
        let is_source = |default: &Section| {
            let applies = |setting| setting != "credential_process" || variable(WEB_IDENTITY).is_none();
            CREDENTIAL_SETTINGS.into_iter().any(|setting| default.contains_key(setting) && applies(setting))
        };
        let has_default = selected.files.section("profile", "default").is_some_and(is_source);
        let had_default = self.had_default.fetch_or(has_default, Ordering::Relaxed);
        if !selected.is_named && !has_default && !had_default {
            let region = selected.region().unwrap_or_else(|| self.region.clone());
            return ambient(context, self.service, region).await.map(Some);
        }
        self.profile(context, &selected, &selected.name, &[]).await.map(Some)
    }
}

impl Source {
    /// The credentials of a profile. `dependents` is the chain of profiles that have referred to it through `source_profile`.
    async fn profile(
        &self,
        context: &Context,
        selected: &Profile,
        name: &str,
        dependents: &[&str],
    ) -> Result<Credential> {
        let resolve = async {
            let settings = selected.files.section("profile", name).ok_or_else(|| {
                let paths = selected.files.paths.join(" or ");
                Error::config_invalid(format!(
                    "it is not in {paths}; `aws configure list-profiles` lists the profiles"
                ))
            })?;
            let keys = keys(settings);
            let has_source = ROLE_SOURCES.iter().any(|setting| settings.contains_key(*setting));
            // When a profile is used as a `source_profile`, its keys take precedence over its role. That lets a profile name
            // itself as its source.
            if let Some(role) = settings.get("role_arn")
                && has_source
                && (keys.is_none() || dependents.is_empty())
            {
                if dependents.contains(&name) {
                    return Err(Error::config_invalid(
                        "the `source_profile` settings form a cycle; end the chain at a profile with credentials",
                    ));
                }
                return self.role(context, selected, role, settings, &[dependents, &[name]].concat()).await;
            }
            if let Some(keys) = keys {
                Ok(keys)
            } else if let Some(command) = settings.get("credential_process") {
                let context = context.clone().with_command_execute(Process(words(command)));
                required(ProcessCredentialProvider::new().with_command(command), &context).await
            } else if settings.contains_key("role_arn") {
                Err(Error::config_invalid(format!("`role_arn` needs one of `{}`", ROLE_SOURCES.join("`, `"))))
            } else if settings.keys().any(|setting| setting.starts_with("sso_")) {
                sso(context, selected, name, settings).await
            } else {
                Err(Error::config_invalid(format!(
                    "it has no credentials of a supported kind; add keys, a role or SSO with `aws configure`, or {USE_THE_CLI}; \
                     to use the role of the container or instance, name no profile"
                )))
            }
        };
        resolve.await.map_err(|error| {
            reworded(&error, format!("cannot use the AWS profile `{name}`: {}", causes(&error)))
        })
    }

    /// Assumes the role of the last profile in `chain`.
    async fn role(
        &self,
        context: &Context,
        selected: &Profile,
        role: &str,
        settings: &Section,
        chain: &[&str],
    ) -> Result<Credential> {
        if settings.contains_key("mfa_serial") {
            return Err(Error::config_invalid(format!("`mfa_serial` is not supported; {USE_THE_CLI}")));
        }
        let session = settings.get("role_session_name").map_or("leasehold", String::as_str).to_owned();
        let seconds = settings.get("duration_seconds").map_or(Ok(3600), |seconds| seconds.parse());
        let seconds = seconds.map_err(|_| Error::config_invalid("`duration_seconds` is not a number"))?;
        if let Some(file) = settings.get("web_identity_token_file") {
            let provider = AssumeRoleWithWebIdentityCredentialProvider::with_config(role.into(), file.into())
                .with_role_session_name(session)
                .with_duration_seconds(seconds)
                .with_region(self.region.clone())
                .with_regional_sts_endpoint();
            return required(provider, context).await;
        }
        let source = match (
            settings.get("source_profile"),
            settings.get("credential_source").map(String::as_str),
        ) {
            (Some(source), None) => Box::pin(self.profile(context, selected, source, chain)).await?,
            (None, Some("Environment")) => required(EnvCredentialProvider::new(), context).await?,
            (None, Some("EcsContainer")) => required(ECSCredentialProvider::default(), context).await?,
            (None, Some("Ec2InstanceMetadata")) => {
                required(IMDSv2CredentialProvider::default(), context).await?
            }
            _ => {
                return Err(Error::config_invalid(
                    "set either `source_profile`, or `credential_source` to Environment, EcsContainer or Ec2InstanceMetadata",
                ));
            }
        };
        let mut keys = StaticCredentialProvider::new(&source.access_key_id, &source.secret_access_key);
        if let Some(token) = &source.session_token {
            keys = keys.with_session_token(token);
        }
        let signer = Signer::new(context.clone(), keys, RequestSigner::new("sts", &self.region));
        let mut provider = AssumeRoleCredentialProvider::new(role.to_owned(), signer)
            .with_role_session_name(session)
            .with_duration_seconds(seconds)
            .with_region(self.region.clone())
            .with_regional_sts_endpoint();
        if let Some(id) = settings.get("external_id") {
            provider = provider.with_external_id(id.clone());
        }
        required(provider, context).await
    }
}

fn keys(settings: &Section) -> Option<Credential> {
    Some(Credential {
        access_key_id: settings.get("aws_access_key_id")?.clone(),
        secret_access_key: settings.get("aws_secret_access_key")?.clone(),
        session_token: settings
            .get("aws_session_token")
            .or_else(|| settings.get("aws_security_token"))
            .cloned(),
        expires_in: None,
    })
}

/// Uses the token that `aws sso login` has cached.
async fn sso(context: &Context, selected: &Profile, name: &str, settings: &Section) -> Result<Credential> {
    let session =
        settings.get("sso_session").and_then(|session| selected.files.section("sso-session", session));
    let setting = |key: &str| {
        let value = session.and_then(|session| session.get(key)).or_else(|| settings.get(key));
        value.ok_or_else(|| Error::config_invalid(format!("`{key}` is missing; run `aws configure sso`")))
    };
    // The provider uses the start URL only as the key of the cached token. With an `sso_session`, that key is the session's name
    // instead.
    let cache_key = setting("sso_session").or_else(|_| setting("sso_start_url"))?;
    let mut provider = SSOCredentialProvider::new()
        .with_account_id(setting("sso_account_id")?)
        .with_role_name(setting("sso_role_name")?)
        .with_region(setting("sso_region")?)
        .with_start_url(cache_key);
    // Only an endpoint for SSO itself applies, because the endpoint for all services is usually a storage server without SSO.
    if let Some(endpoint) = selected.service_endpoint("sso") {
        provider = provider.with_endpoint(format!("{endpoint}/federation/credentials"));
    }
    required(provider, context).await.map_err(|error| {
        // The provider marks none of its errors as retryable, so transient ones are recognized by their text.
        let cause = causes(&error);
        match ["failed to fetch", "status: 5", "status: 429"].iter().any(|text| cause.contains(text)) {
            true => error.set_retryable(true),
            false => reworded(&error, format!("{cause}; log in with `aws sso login --profile {name}`")),
        }
    })
}

/// The credentials of the role that the process gets from its web identity, its container or its instance.
async fn ambient(context: &Context, service: Service, region: String) -> Result<Credential> {
    let none_found = format!(
        "there are no AWS credentials: neither AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, nor a profile in ~/.aws, nor a role \
         of this container or instance; a local server accepts any key: `{}://KEY:SECRET@{}`",
        service.id,
        service.resource.to_ascii_uppercase()
    );
    // A container with its own role never falls back to the instance's role, because those credentials would then be cached for
    // hours in place of the right ones.
    let found = if CONTAINERS.iter().any(|name| variable(name).is_some()) {
        let mut web = AssumeRoleWithWebIdentityCredentialProvider::new().with_region(region);
        if variable("AWS_STS_REGIONAL_ENDPOINTS").is_none() {
            web = web.with_regional_sts_endpoint();
        }
        match web.provide_credential(context).await {
            Ok(Some(found)) => Ok(Some(found)),
            Err(error) if error.is_retryable() => Err(error),
            web => match ECSCredentialProvider::default().provide_credential(context).await {
                Ok(None) => web,
                container => container,
            },
        }
    } else {
        let instance = IMDSv2CredentialProvider::default().provide_credential(context).await;
        instance.map_err(|error| match causes(&error) {
            // A failure to connect is not retried, because outside EC2 it happens every time.
            cause if error.is_retryable() && !cause.starts_with("failed to connect") => error,
            cause => Error::config_invalid(format!(
                "{cause}; an instance needs IMDSv2, with a hop limit of 2 for containers"
            )),
        })
    };
    found
        .map_err(|error| {
            let summary = if error.is_retryable() {
                "the provider of the AWS credentials is unavailable"
            } else {
                &none_found
            };
            reworded(&error, format!("{summary} ({})", causes(&error)))
        })?
        .ok_or_else(|| Error::config_invalid(none_found))
}

async fn required(
    provider: impl ProvideCredential<Credential = Credential>,
    context: &Context,
) -> Result<Credential> {
    let found = provider.provide_credential(context).await?;
    found.ok_or_else(|| {
        Error::config_invalid("its `credential_source` has no credentials in this environment")
    })
}

fn reworded(error: &Error, message: String) -> Error {
    Error::config_invalid(message).set_retryable(error.is_retryable())
}
