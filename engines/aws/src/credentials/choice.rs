//! Chooses the one source of credentials, from the settings alone.
//!
//! Another account has other locks. So the choice is the one that every release of leasehold has made, and it is refused if
//! boto3 would make another: users expect boto3's, but following it would separate this client from those that already run.

use reqsign_core::{Error, Result};

use crate::files::{Section, expand_home, parse, read};
use crate::profile::Profile;

pub(super) const USE_THE_CLI: &str =
    "use a profile with `credential_process = aws configure export-credentials --profile NAME`";
pub(super) const WEB_IDENTITY: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const RELATIVE_URI: &str = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
const FULL_URI: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
/// The server to which `RELATIVE_URI` refers.
const CONTAINER_AGENT: &str = "http://169.254.170.2";
/// The settings by which the default profile becomes the source, besides `credential_process`.
const CREDENTIAL_SETTINGS: [&str; 5] =
    ["aws_access_key_id", "role_arn", "sso_account_id", "sso_role_name", "login_session"];
/// The settings that say with which credentials `role_arn` is assumed.
const ROLE_SOURCES: [&str; 3] = ["source_profile", "credential_source", "web_identity_token_file"];

/// Where credentials come from.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Source {
    Variables,
    Profile(Method),
    WebIdentity,
    Container,
    Instance,
}

/// How a profile gets credentials.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Method {
    Role { arn: String },
    Keys,
    Process { command: String },
    Sso { account: Option<String> },
}

impl Source {
    /// The account, if the settings name it.
    fn account(&self) -> Option<&str> {
        match self {
            Self::Profile(Method::Role { arn }) => arn.split(':').nth(4),
            Self::Profile(Method::Sso { account }) => account.as_deref(),
            _ => None,
        }
    }

    fn describe(&self, profile: &str) -> String {
        let in_profile = |what| format!("{what} of the profile `{profile}`");
        match self {
            Self::Variables => "AWS_ACCESS_KEY_ID".into(),
            Self::Profile(Method::Role { .. }) => in_profile("the `role_arn`"),
            Self::Profile(Method::Keys) => in_profile("the keys"),
            Self::Profile(Method::Process { .. }) => in_profile("the `credential_process`"),
            Self::Profile(Method::Sso { .. }) => in_profile("the SSO settings"),
            Self::WebIdentity => format!("the web identity ({WEB_IDENTITY}, AWS_ROLE_ARN)"),
            Self::Container => "the container's role".into(),
            Self::Instance => "the instance's role".into(),
        }
    }
}

impl Method {
    /// The method of a profile. In a `source_profile`, keys take precedence over a role, so that a profile can be its own source.
    pub(super) fn of(settings: &Section, is_source_profile: bool) -> Result<Self> {
        let has = |setting: &str| settings.contains_key(setting);
        let has_keys = has("aws_access_key_id") && has("aws_secret_access_key");
        if let Some(arn) = settings.get("role_arn")
            && ROLE_SOURCES.into_iter().any(has)
            && !(has_keys && is_source_profile)
        {
            Ok(Self::Role { arn: arn.clone() })
        } else if has_keys {
            Ok(Self::Keys)
        } else if let Some(command) = settings.get("credential_process") {
            Ok(Self::Process { command: command.clone() })
        } else if has("role_arn") {
            Err(Error::config_invalid(format!("`role_arn` needs one of `{}`", ROLE_SOURCES.join("`, `"))))
        } else if settings.keys().any(|setting| setting.starts_with("sso_")) {
            Ok(Self::Sso { account: settings.get("sso_account_id").cloned() })
        } else {
            Err(Error::config_invalid(format!(
                "it has no credentials of a supported kind; add keys, a role or SSO with `aws configure`, or {USE_THE_CLI}; \
                 to use the role of the container or instance, name no profile"
            )))
        }
    }
}

/// The settings that decide the source.
pub(super) struct Choice<'a> {
    pub(super) profile: &'a Profile,
    /// Whether the engine URL has selected the profile, which then overrides the identities in variables.
    pub(super) is_in_url: bool,
    /// See [`Settings::is_unique`](crate::Settings::is_unique).
    pub(super) is_unique: bool,
    pub(super) variable: &'a dyn Fn(&str) -> Option<String>,
}

impl Choice<'_> {
    /// The source to use. `first` is the one from which this client got its first credentials. The client stays with it, even
    /// while a file is being replaced, and follows only the changes within its profile.
    pub(super) fn source(&self, first: Option<&Source>) -> Result<Source> {
        let source = match first {
            None => self.first()?,
            Some(Source::Profile(_)) => self.of_profile()?,
            Some(other) => other.clone(),
        };
        if self.is_unique || first == Some(&source) {
            return Ok(source);
        }
        let name = &self.profile.name;
        if first.is_some_and(|first| first.account() != source.account()) {
            return Err(Error::config_invalid(format!(
                "the account in the AWS profile `{name}` has changed, and another account has other locks; undo the change, \
                 or restart all clients"
            )));
        }
        if let Some((variable, path)) = self.unexpanded_path(&source) {
            return Err(Error::config_invalid(format!(
                "the AWS identity is ambiguous: {variable} is `{path}`, which does not exist, because leasehold expands only \
                 `~/` there; it has so far used {}, and another account has other locks; unset the variable to keep today's \
                 locks, or write the full path in all clients together",
                source.describe(name),
            )));
        }
        match &self.preferred_by_boto3(&source)[..] {
            [] => Ok(source),
            rivals => Err(Error::config_invalid(format!(
                "the AWS identity is ambiguous: leasehold has so far used {}, but boto3 prefers {}, and another account has \
                 other locks; to keep today's locks, remove {}, or write the table's ARN in the engine URL",
                source.describe(name),
                rivals[0],
                rivals.join(" and "),
            ))),
        }
    }

    /// A variable whose file could override `ours`, and is missing because its path has `$NAME`, `%NAME%` or `~USER`. boto3
    /// expands those, but a workflow's `env:` or a systemd unit does not.
    fn unexpanded_path(&self, ours: &Source) -> Option<(&str, String)> {
        let names = ["AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE", "BOTO_CONFIG"];
        let names = match ours {
            Source::Variables => &[],
            Source::Profile(_) | Source::WebIdentity => &names[..2],
            Source::Container | Source::Instance => &names[..],
        };
        names.iter().filter_map(|name| Some((*name, (self.variable)(name)?))).find(|(_, path)| {
            let has_user = path.starts_with('~') && !path.starts_with("~/");
            (has_user || path.contains(['$', '%'])) && !expand_home(path).exists()
        })
    }

    fn is_set(&self, name: &str) -> bool {
        (self.variable)(name).is_some()
    }

    fn first(&self) -> Result<Source> {
        let Profile { name, is_named, .. } = self.profile;
        let has = |setting| self.profile.get(setting).is_some();
        if !self.is_in_url && self.is_set("AWS_ACCESS_KEY_ID") && self.is_set("AWS_SECRET_ACCESS_KEY") {
            Ok(Source::Variables)
        } else if !is_named && name != "default" {
            Err(Error::config_invalid(
                "AWS_DEFAULT_PROFILE is not supported; set AWS_PROFILE, or `profile=` in the engine URL",
            ))
        } else if *is_named
            || CREDENTIAL_SETTINGS.into_iter().any(has)
            || has("credential_process") && !self.is_set(WEB_IDENTITY)
        {
            self.of_profile()
        } else {
            let is_container = self.is_set(RELATIVE_URI) || self.is_set(FULL_URI);
            Ok(match self.is_set(WEB_IDENTITY) {
                true if self.is_set("AWS_ROLE_ARN") || !is_container => Source::WebIdentity,
                _ if is_container => Source::Container,
                _ => Source::Instance,
            })
        }
    }

    fn of_profile(&self) -> Result<Source> {
        let name = &self.profile.name;
        let method = settings(self.profile, name).and_then(|settings| Method::of(settings, false));
        method.map(Source::Profile).map_err(|error| super::in_profile(name, &error))
    }

    /// Describes the sources that are configured, and that boto3 ranks above `ours`. It stops at the first one, even if that is
    /// incomplete. The order is that of `create_credential_resolver` in botocore.
    ///
    /// A role's `source_profile` or `credential_source` is not compared, because the role's ARN fixes the account.
    fn preferred_by_boto3(&self, ours: &Source) -> Vec<String> {
        let name = &self.profile.name;
        let has = |setting| self.profile.get(setting).is_some();
        let variable = |name: &str| (self.variable)(name).filter(|_| !self.is_in_url);
        let in_profile = |what| format!("{what} of the profile `{name}`");
        let method = if let Source::Profile(method) = ours { Some(method) } else { None };
        let role = if let Some(Method::Role { arn }) = method { Some(arn) } else { None };
        let (has_token, has_keys) = (has("web_identity_token_file"), method == Some(&Method::Keys));
        let web_role = variable("AWS_ROLE_ARN");
        // Whether each is configured, whether it is ours, and its description.
        let order = [
            (
                variable("AWS_ACCESS_KEY_ID").is_some(),
                *ours == Source::Variables,
                "AWS_ACCESS_KEY_ID (which lacks AWS_SECRET_ACCESS_KEY)".into(),
            ),
            (
                variable("AWS_DEFAULT_PROFILE").is_some_and(|other| other != *name),
                false,
                "AWS_DEFAULT_PROFILE".into(),
            ),
            (has("role_arn") && !has_token, role.is_some(), in_profile("the `role_arn`")),
            (
                variable(WEB_IDENTITY).is_some() || web_role.is_some() && has_token,
                *ours == Source::WebIdentity
                    || role.is_some_and(|role| web_role.as_ref().is_none_or(|web| web == role)),
                Source::WebIdentity.describe(name),
            ),
            (has_token, role.is_some(), in_profile("the `web_identity_token_file`")),
            (
                has("sso_account_id") || has("sso_role_name"),
                matches!(method, Some(Method::Sso { .. })),
                in_profile("the SSO settings"),
            ),
            (self.profile.files.has_shared_key(name), has_keys, in_profile("the `aws_access_key_id`")),
            (has("login_session"), false, in_profile("the `login_session`")),
            (
                has("credential_process"),
                matches!(method, Some(Method::Process { .. })),
                in_profile("the `credential_process`"),
            ),
            (has("aws_access_key_id"), has_keys, in_profile("the `aws_access_key_id`")),
        ];
        let configured = order.into_iter().filter(|(is_configured, ..)| *is_configured);
        let mut rivals: Vec<_> = configured.take_while(|(_, is_ours, _)| !is_ours).map(|row| row.2).collect();
        if matches!(ours, Source::Container | Source::Instance) {
            rivals.extend(self.old_key_files().map(|path| format!("the keys in `{path}`")));
        }
        if let (Source::Container, Some(relative), Some(full)) =
            (ours, variable(RELATIVE_URI), variable(FULL_URI))
            && full != format!("{CONTAINER_AGENT}{relative}")
        {
            rivals.push(format!("{RELATIVE_URI} (which overrides {FULL_URI})"));
        }
        rivals
    }

    /// The files of AWS's earlier tools that have keys. boto3 still reads them.
    fn old_key_files(&self) -> impl Iterator<Item = String> {
        let text = |path: &str| {
            Some(expand_home(path)).filter(|path| path.is_file()).and_then(|path| read(&path).ok())
        };
        let ec2 = (self.variable)("AWS_CREDENTIAL_FILE")
            .filter(|path| text(path).is_some_and(|text| text.contains("AWSAccessKeyId")));
        let boto = (self.variable)("BOTO_CONFIG")
            .map_or_else(|| vec!["/etc/boto.cfg".to_owned(), "~/.boto".to_owned()], |path| vec![path]);
        ec2.into_iter().chain(boto.into_iter().filter(move |path| {
            let sections = parse(&text(path).unwrap_or_default(), "");
            sections.get("Credentials").is_some_and(|section| section.contains_key("aws_access_key_id"))
        }))
    }
}

/// The settings of the profile `name`, which must exist.
pub(super) fn settings<'a>(selected: &'a Profile, name: &str) -> Result<&'a Section> {
    selected.files.section("profile", name).ok_or_else(|| {
        let paths = selected.files.paths.join(" or ");
        Error::config_invalid(format!(
            "it is not in {paths}; `aws configure list-profiles` lists the profiles"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::Files;

    /// The command's tests have the other set-ups. This one cannot be played, because a relative URI has a fixed host.
    #[test]
    fn two_endpoints_for_the_container_are_refused_unless_they_are_equal_or_the_locks_are_fixed() {
        let profile = Profile { files: Files::default(), name: "default".into(), is_named: false };
        let choose = |full: &str, is_unique| {
            let variable = |name: &str| match name {
                RELATIVE_URI => Some("/task".to_owned()),
                FULL_URI => Some(full.to_owned()),
                "BOTO_CONFIG" => Some("none".to_owned()),
                _ => None,
            };
            Choice { profile: &profile, is_in_url: false, is_unique, variable: &variable }.source(None)
        };
        let refused = choose("http://127.0.0.1/pod", false).unwrap_err().to_string();
        assert!(
            refused.contains(&format!("remove {RELATIVE_URI}")) && refused.contains(FULL_URI),
            "{refused}"
        );
        assert_eq!(choose("http://127.0.0.1/pod", true).unwrap(), Source::Container);
        assert_eq!(choose(&format!("{CONTAINER_AGENT}/task"), false).unwrap(), Source::Container);
    }
}
