//! The settings that AWS's tools take from a variable, or else from the selected profile.

use std::path::Path;

use leasehold_core::Result;

use crate::environment::variable;
use crate::error::refuse;
use crate::files::Files;

pub(crate) const REGION_VARIABLES: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];

/// The selected profile. It need not exist.
pub(crate) struct Profile {
    pub(crate) files: Files,
    pub(crate) name: String,
    /// Whether the engine URL or `AWS_PROFILE` has selected it.
    pub(crate) is_named: bool,
}

impl Profile {
    /// Reads the selected profile. `name` is the profile in the engine URL. Only regular files are read here, because a pipe can
    /// be read only once, and the search for credentials needs it.
    pub(crate) fn read(name: Option<&str>) -> Result<Self> {
        Ok(Self::select(Files::read(Path::is_file).map_err(refuse)?, name))
    }

    pub(crate) fn select(files: Files, name: Option<&str>) -> Self {
        let name = name.map(str::to_owned).or_else(|| variable("AWS_PROFILE"));
        Self {
            files,
            is_named: name.is_some(),
            name: name.or_else(|| variable("AWS_DEFAULT_PROFILE")).unwrap_or_else(|| "default".to_owned()),
        }
    }

    /// A setting from the profile's own section, regardless of environment variables.
    pub(crate) fn get(&self, key: &str) -> Option<String> {
        self.files.section("profile", &self.name)?.get(key).cloned()
    }

    /// The value of the variable that is named `AWS_` plus `key` in upper case, or else of the profile's setting `key`.
    pub(crate) fn setting(&self, key: &str) -> Option<String> {
        variable(&format!("AWS_{}", key.to_ascii_uppercase())).or_else(|| self.get(key))
    }

    pub(crate) fn is_on(&self, key: &str) -> bool {
        self.setting(key).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    pub(crate) fn region(&self) -> Option<String> {
        REGION_VARIABLES.into_iter().find_map(variable).or_else(|| self.get("region"))
    }

    /// The endpoint that is configured for a service, or else for all services.
    pub(crate) fn endpoint(&self, service: &str) -> Option<String> {
        self.unless_ignored(
            endpoint_variable(service)
                .or_else(|| self.service_endpoint(service))
                .or_else(|| self.get("endpoint_url"))?,
        )
    }

    /// The endpoint that is configured for this service alone.
    pub(crate) fn service_endpoint(&self, service: &str) -> Option<String> {
        let in_profile = || {
            let services = self.files.section("services", &self.get("services")?)?;
            services.get(&format!("{service}.endpoint_url")).cloned()
        };
        self.unless_ignored(variable(&endpoint_variables(service)[0]).or_else(in_profile)?)
    }

    fn unless_ignored(&self, url: String) -> Option<String> {
        (!self.is_on("ignore_configured_endpoint_urls")).then(|| url.trim_end_matches('/').to_owned())
    }
}

/// The variables that name a service's endpoint, by precedence.
pub(crate) fn endpoint_variables(service: &str) -> [String; 2] {
    [format!("AWS_ENDPOINT_URL_{}", service.to_ascii_uppercase()), "AWS_ENDPOINT_URL".to_owned()]
}

pub(crate) fn endpoint_variable(service: &str) -> Option<String> {
    endpoint_variables(service).iter().find_map(|name| variable(name))
}
