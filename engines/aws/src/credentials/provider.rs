//! Fetches credentials from their source. If that fails, no other is tried, because it may belong to another account.

use std::sync::OnceLock;

use leasehold_core::Env;
use leasehold_core::credentials::logins::Logins;
use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider, Credential,
    ECSCredentialProvider, EnvCredentialProvider, IMDSv2CredentialProvider, ProcessCredentialProvider,
    RequestSigner, SSOCredentialProvider, StaticCredentialProvider,
};
use reqsign_core::{Context, Error, ProvideCredential, Result, Signer};

use super::choice::{Choice, Method, Source, USE_THE_CLI, WEB_IDENTITY, settings};
use super::io::{Process, variables};
use super::{in_profile, reworded};
use crate::Service;
use crate::endpoint::host;
use crate::environment::variable;
use crate::error::causes;
use crate::files::{Files, Section, words};
use crate::profile::Profile;

/// The most roles that are assumed one after another.
const ROLES_MAX: usize = 16;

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
pub(super) struct Configured {
    pub(super) service: Service,
    /// The profile in the URL.
    pub(super) profile: Option<String>,
    pub(super) region: String,
    pub(super) is_unique: bool,
    /// The source of the first credentials.
    pub(super) first: OnceLock<Source>,
}

impl ProvideCredential for Configured {
    type Credential = Credential;

    async fn provide_credential(&self, context: &Context) -> Result<Option<Credential>> {
        let files = Files::read(|_| true).map_err(Error::config_invalid)?;
        let selected = &Profile::select(files, self.profile.as_deref());
        let context = &context.clone().with_env(variables(selected));
        let (is_in_url, is_unique) = (self.profile.is_some(), self.is_unique);
        let source = Choice { profile: selected, is_in_url, is_unique, variable: &variable }
            .source(self.first.get())?;
        let found = match source {
            Source::Variables => required(EnvCredentialProvider::new(), context).await,
            Source::Profile(_) => self.profile(context, selected, &selected.name, &[]).await,
            Source::WebIdentity => self.web_identity(context, selected).await,
            Source::Container => required(ECSCredentialProvider::default(), context).await.map_err(|error| {
                unless_transient(&error, |cause| {
                    format!("cannot use the container's AWS role ({cause}); check the role and its credentials endpoint")
                })
            }),
            Source::Instance => self.instance(context).await,
        }?;
        self.first.get_or_init(|| source);
        Ok(Some(found))
    }
}

impl Configured {
    async fn web_identity(&self, context: &Context, selected: &Profile) -> Result<Credential> {
        let region = selected.region().unwrap_or_else(|| self.region.clone());
        let mut provider = AssumeRoleWithWebIdentityCredentialProvider::new().with_region(region);
        if variable("AWS_STS_REGIONAL_ENDPOINTS").is_none() {
            provider = provider.with_regional_sts_endpoint();
        }
        let found = provider.provide_credential(context).await.map_err(|error| {
            unless_transient(&error, |cause| {
                format!(
                    "cannot use the AWS web identity ({cause}); check its token and AWS_ROLE_ARN, or unset {WEB_IDENTITY} to use \
                     the role of the container or instance"
                )
            })
        })?;
        found.ok_or_else(|| {
            Error::config_invalid(format!("{} ({WEB_IDENTITY} needs AWS_ROLE_ARN)", self.none_found()))
        })
    }

    async fn instance(&self, context: &Context) -> Result<Credential> {
        let found = IMDSv2CredentialProvider::default().provide_credential(context).await.map_err(|error| {
            // A failure to connect is not retried, because outside EC2 it happens every time.
            let is_transient = error.is_retryable() && !causes(&error).starts_with("failed to connect");
            unless_transient(&error.set_retryable(is_transient), |cause| {
                let none_found = self.none_found();
                format!("{none_found} ({cause}; an instance needs IMDSv2, with a hop limit of 2 for containers)")
            })
        })?;
        found.ok_or_else(|| Error::config_invalid(self.none_found()))
    }

    fn none_found(&self) -> String {
        format!(
            "there are no AWS credentials: neither AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, nor a profile in ~/.aws, nor a \
             role of this container or instance; a local server accepts any key: `{}://KEY:SECRET@{}`",
            self.service.id,
            self.service.resource.to_ascii_uppercase()
        )
    }

    /// The credentials of a profile. `dependents` is the chain of profiles that have referred to it through `source_profile`.
    async fn profile(
        &self,
        context: &Context,
        selected: &Profile,
        name: &str,
        dependents: &[&str],
    ) -> Result<Credential> {
        let resolve = async {
            let settings = settings(selected, name)?;
            match Method::of(settings, !dependents.is_empty())? {
                Method::Role { .. } if dependents.contains(&name) || dependents.len() == ROLES_MAX => {
                    Err(Error::config_invalid(format!(
                        "the `source_profile` settings form a cycle, or a chain of more than {ROLES_MAX} roles; end the chain \
                         at a profile with credentials"
                    )))
                }
                Method::Role { arn } => {
                    self.role(context, selected, &arn, settings, &[dependents, &[name]].concat()).await
                }
                Method::Keys => Ok(keys(settings)),
                Method::Process { command } => {
                    let words = words(&command).ok_or_else(|| {
                        Error::config_invalid("`credential_process` ends inside a quotation; close it")
                    })?;
                    let context = context.clone().with_command_execute(Process(words));
                    required(ProcessCredentialProvider::new().with_command(command), &context).await
                }
                Method::Sso { .. } => sso(context, selected, name, settings).await,
            }
        };
        resolve.await.map_err(|error| in_profile(name, &error))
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

fn keys(settings: &Section) -> Credential {
    let get = |setting: &str| settings.get(setting).cloned();
    Credential {
        access_key_id: get("aws_access_key_id").unwrap_or_default(),
        secret_access_key: get("aws_secret_access_key").unwrap_or_default(),
        session_token: get("aws_session_token").or_else(|| get("aws_security_token")),
        expires_in: None,
    }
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
    let region = setting("sso_region")?;
    // Only an endpoint for SSO itself applies, because the endpoint for all services is usually a storage server without SSO.
    let endpoint = selected
        .service_endpoint("sso")
        .unwrap_or_else(|| format!("https://{}", host("portal.sso", region, false, false)));
    let provider = SSOCredentialProvider::new()
        .with_account_id(setting("sso_account_id")?)
        .with_role_name(setting("sso_role_name")?)
        .with_region(region)
        .with_start_url(cache_key)
        .with_endpoint(format!("{endpoint}/federation/credentials"));
    required(provider, context).await.map_err(|error| {
        // The provider marks none of its errors as retryable, so transient ones are recognized by their text.
        let cause = causes(&error);
        match ["failed to fetch", "status: 5", "status: 429"].iter().any(|text| cause.contains(text)) {
            true => error.set_retryable(true),
            false => reworded(&error, format!("{cause}; log in with `aws sso login --profile {name}`")),
        }
    })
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

/// Rewords an error with `explain`, which gets its cause. A transient one needs no remedy.
fn unless_transient(error: &Error, explain: impl FnOnce(String) -> String) -> Error {
    let message = match error.is_retryable() {
        true => format!("the provider of the AWS credentials is unavailable ({})", causes(error)),
        false => explain(causes(error)),
    };
    reworded(error, message)
}
