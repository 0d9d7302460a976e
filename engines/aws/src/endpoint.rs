//! The endpoint and the region, from the settings or else from the environment.

use hyper::Uri;
use leasehold_core::examine::exclusion_at_risk;
use leasehold_core::tls::{Mode, Tls};
use leasehold_core::url::EngineUrl;
use leasehold_core::{Error, Result};

use crate::error::refuse;
use crate::{Service, Settings, variable};

/// Every request is signed for a region, though a compatible server may not check which.
const REGION_OF_OWN_SERVER: &str = "us-east-1";
const REGION_VARIABLES: [&str; 2] = ["AWS_REGION", "AWS_DEFAULT_REGION"];
/// The domains of AWS's endpoints, including those for FIPS, IPv6 and VPCs.
const AWS_DOMAINS: [&str; 3] = [".amazonaws.com", ".amazonaws.com.cn", ".api.aws"];

/// The URL that requests go to, and the region that they are signed for.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// As `SCHEME://HOST[:PORT]/`.
    pub url: String,
    /// As in `eu-central-1`.
    pub region: String,
}

impl Endpoint {
    /// The endpoint that the settings or the environment name, or else AWS's own in the region.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) if neither an endpoint nor a region is set, if one is invalid,
    /// or if the TLS options contradict the endpoint's scheme.
    pub fn of(settings: &Settings<'_>) -> Result<Self> {
        let Service { id, resource, .. } = settings.service;
        let url = match settings.endpoint {
            Some(set) => Some(set.to_owned()),
            None => endpoint_variables(id)
                .iter()
                .find_map(|name| variable(name))
                .map(|text| Self::parse(&text))
                .transpose()?,
        };
        let region =
            settings.region.map(str::to_owned).or_else(|| REGION_VARIABLES.into_iter().find_map(variable));
        let endpoint = match (url, region) {
            (Some(url), region) => {
                Self { url, region: region.unwrap_or_else(|| REGION_OF_OWN_SERVER.to_owned()) }
            }
            (None, Some(region)) => {
                if region.is_empty() || !region.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-') {
                    return Err(refuse(format!(
                        "`{region}` is not an AWS region; write one such as `eu-central-1`"
                    )));
                }
                let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
                Self { url: format!("https://{id}.{region}.{domain}/"), region }
            }
            (None, None) => {
                return Err(refuse(format!(
                    "the {resource}'s region is not set; write `{id}://{}?region=eu-central-1`, or set AWS_REGION",
                    settings.resource
                )));
            }
        };
        endpoint.check_tls(settings)?;
        Ok(endpoint)
    }

    /// The endpoint's scheme decides whether TLS is used.
    fn check_tls(&self, settings: &Settings<'_>) -> Result<()> {
        let wants_tls =
            settings.tls_mode.is_some_and(Mode::always_encrypts) || *settings.tls != Tls::default();
        match self.url.starts_with("https://") {
            true if settings.tls_mode == Some(Mode::Disable) => {
                Err(refuse("`sslmode=disable` needs an `endpoint=http://…`; name one, or remove the option"))
            }
            false if wants_tls => {
                Err(refuse("the TLS options need an `endpoint=https://…`; name one, or remove them"))
            }
            _ => Ok(()),
        }
    }

    /// Whether it is AWS itself, and not a compatible server.
    pub fn is_aws(&self) -> bool {
        let host = self.url.parse::<Uri>().ok().and_then(|uri| uri.host().map(str::to_ascii_lowercase));
        host.is_some_and(|host| AWS_DOMAINS.iter().any(|domain| host.ends_with(domain)))
    }

    /// Warns about variables by which AWS's own tools would use another endpoint or region than `settings`.
    pub fn warn_of_differences(url: &mut EngineUrl, settings: &Settings<'_>) {
        let first = |url: &EngineUrl, names: [String; 2]| {
            names.into_iter().find_map(|name| url.variable(&name).map(|value| (name, value)))
        };
        if let Some((used, (name, value))) =
            settings.endpoint.zip(first(url, endpoint_variables(settings.service.id)))
            && !Self::parse(&value).is_ok_and(|endpoint| endpoint == used)
        {
            url.warn(exclusion_at_risk(format!(
                "{name} names another endpoint and is ignored; the locks are at {used}, as the engine URL says"
            )));
        }
        if let Some((used, (name, value))) =
            settings.region.zip(first(url, REGION_VARIABLES.map(str::to_owned)))
            && value != used
        {
            url.warn(exclusion_at_risk(format!(
                "{name} names another region and is ignored; the locks are in {used}, as the engine URL says"
            )));
        }
    }

    /// Normalizes an endpoint to `SCHEME://HOST[:PORT]/`. A login is dropped: it is never sent, and messages show the endpoint.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) for any other form.
    pub fn parse(text: &str) -> Result<String> {
        let uri: Uri = text.trim().parse().map_err(|_| invalid())?;
        let host = uri.authority().and_then(|authority| authority.as_str().rsplit('@').next());
        match (uri.scheme_str(), host, uri.path_and_query().map(|path| path.as_str())) {
            (Some(scheme @ ("http" | "https")), Some(host), None | Some("/" | ""))
                if uri.host() != Some("") =>
            {
                Ok(format!("{scheme}://{host}/"))
            }
            _ => Err(invalid()),
        }
    }
}

/// The variables that name a service's endpoint, by precedence.
fn endpoint_variables(service: &str) -> [String; 2] {
    [format!("AWS_ENDPOINT_URL_{}", service.to_ascii_uppercase()), "AWS_ENDPOINT_URL".to_owned()]
}

/// The text is not shown, because it may hold a password.
pub(crate) fn invalid() -> Error {
    refuse(
        "the endpoint is not `http://HOST[:PORT]` or `https://HOST[:PORT]`; check `endpoint=`, or AWS_ENDPOINT_URL",
    )
}
