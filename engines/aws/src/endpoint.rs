//! The endpoint and the region, from the settings, the environment or the profile.

use hyper::Uri;
use leasehold_core::tls::{Mode, Tls};
use leasehold_core::url::EngineUrl;
use leasehold_core::{Error, Result};

use crate::environment::variable;
use crate::error::refuse;
use crate::profile::{Profile, REGION_VARIABLES, endpoint_variable, endpoint_variables};
use crate::{Service, Settings};

/// The default region for a custom endpoint. Every signature needs a region, although a compatible server may not check it.
const FALLBACK_REGION: &str = "us-east-1";
/// AWS's usual domain, and its dual-stack (IPv6) counterpart. `PARTITIONS` has the same pair for the regions whose names start
/// with a given prefix.
const DOMAINS: [&str; 2] = [".amazonaws.com", ".api.aws"];
const PARTITIONS: [(&str, [&str; 2]); 6] = [
    ("cn-", [".amazonaws.com.cn", ".api.amazonwebservices.com.cn"]),
    ("eusc-", [".amazonaws.eu", ".api.amazonwebservices.eu"]),
    ("us-iso-", [".c2s.ic.gov", ".api.aws.ic.gov"]),
    ("us-isob-", [".sc2s.sgov.gov", ".api.aws.scloud"]),
    ("eu-isoe-", [".cloud.adc-e.uk", ".api.cloud-aws.adc-e.uk"]),
    ("us-isof-", [".csp.hci.ic.gov", ".api.aws.hci.ic.gov"]),
];

/// The URL that requests go to, and the region that they are signed for.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// As `SCHEME://HOST[:PORT]/`.
    pub url: String,
    /// As in `eu-central-1`.
    pub region: String,
}

impl Endpoint {
    /// The endpoint that the settings, the environment or the profile name, or else AWS's own in the region.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold_core::ErrorKind::InvalidInput) if neither an endpoint nor a region is set, if one is invalid
    /// or ambiguous, or if the TLS options contradict the endpoint's scheme.
    pub fn of(settings: &Settings<'_>) -> Result<Self> {
        let Service { id, resource, .. } = settings.service;
        let profile = Profile::read(settings.profile)?;
        let url = match settings.endpoint {
            Some(set) => Some(set.to_owned()),
            None => configured(settings, &profile)?,
        };
        // If the URL has both a key and a server outside AWS, the profile's region is not used, because the profile is unrelated
        // to that server, which may reject the region.
        let is_self_contained = settings.login.is_some() && settings.endpoint.is_some_and(|url| !is_aws(url));
        let region = settings.region.map(str::to_owned).or_else(|| {
            if is_self_contained { REGION_VARIABLES.into_iter().find_map(variable) } else { profile.region() }
        });
        let endpoint = match (url, region) {
            (Some(url), region) => Self { url, region: region.unwrap_or_else(|| FALLBACK_REGION.to_owned()) },
            (None, Some(region)) => {
                if region.is_empty() || !region.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-') {
                    return Err(refuse(format!(
                        "`{region}` is not an AWS region; write one such as `eu-central-1`"
                    )));
                }
                let is_dual_stack = profile.is_on("use_dualstack_endpoint")
                    || profile.is_on(&format!("{id}.use_dualstack_endpoint"));
                let host = host(id, &region, profile.is_on("use_fips_endpoint"), is_dual_stack);
                Self { url: format!("https://{host}/"), region }
            }
            (None, None) => {
                return Err(refuse(format!(
                    "the {resource}'s region is not set; write `{id}://{}?region=eu-central-1`, or set AWS_REGION, \
                     or `region` in the AWS profile `{}`",
                    settings.resource, profile.name
                )));
            }
        };
        endpoint.check_tls(settings)?;
        Ok(endpoint)
    }

    /// Refuses TLS options that contradict the endpoint's scheme, because the scheme alone decides whether TLS is used.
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

    /// Whether the endpoint is in one of AWS's domains.
    pub fn is_aws(&self) -> bool {
        is_aws(&self.url)
    }

    /// Whether the endpoint is Amazon S3 itself. AWS's domains also have its customers' load balancers and instances.
    pub fn is_amazon_s3(&self) -> bool {
        let is_s3 = |label: &str| label == "s3" || label.starts_with("s3-");
        // Only these labels and a region follow the service's.
        let may_follow = |label: &str| {
            matches!(label, "dualstack" | "vpce") || label.ends_with(|c: char| c.is_ascii_digit())
        };
        subdomain(&self.url).is_some_and(|subdomain| {
            subdomain.rsplit('.').find(|label| is_s3(label) || !may_follow(label)).is_some_and(is_s3)
        })
    }

    /// Warns if environment variables would lead AWS's own tools to another endpoint or region than the one in `settings`.
    pub fn warn_of_differences(url: &mut EngineUrl, settings: &Settings<'_>) {
        let first = |url: &EngineUrl, names: [String; 2]| {
            names.into_iter().find_map(|name| url.variable(&name).map(|value| (name, value)))
        };
        if let Some((used, (name, value))) =
            settings.endpoint.zip(first(url, endpoint_variables(settings.service.id)))
            && !Self::parse(&value).is_ok_and(|endpoint| endpoint == used)
        {
            url.warn_of_exclusion(
                format!(
                    "{name} names another endpoint and is ignored; the locks are at {used}, as the engine URL says"
                ),
                "unset it, or correct the URL",
            );
        }
        if let Some((used, (name, value))) =
            settings.region.zip(first(url, REGION_VARIABLES.map(str::to_owned)))
            && value != used
        {
            url.warn_of_exclusion(
                format!(
                    "{name} names another region and is ignored; the locks are in {used}, as the engine URL says"
                ),
                "unset it, or correct the URL",
            );
        }
    }

    /// Normalizes an endpoint to `SCHEME://HOST[:PORT]/`. A user name and password are removed, because they are never sent, and
    /// because messages show the endpoint.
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

fn is_aws(url: &str) -> bool {
    subdomain(url).is_some()
}

/// The part of the URL's host before one of AWS's domains.
fn subdomain(url: &str) -> Option<String> {
    let host = url.parse::<Uri>().ok()?.host()?.to_ascii_lowercase();
    let mut domains = PARTITIONS.into_iter().flat_map(|(_, domains)| domains).chain(DOMAINS);
    domains.find_map(|domain| host.strip_suffix(domain).map(str::to_owned))
}

/// The endpoint that the environment or the profile configures. It refuses a set-up in which the variables alone lead to
/// another server than the profile does, because following the profile would move the locks of a working URL.
fn configured(settings: &Settings<'_>, profile: &Profile) -> Result<Option<String>> {
    let ambiguous = |cause: &str| {
        Err(refuse(format!(
            "{cause}, so clients could use different servers; name the server with `endpoint=` in the engine URL"
        )))
    };
    let has_region =
        settings.region.is_some() || REGION_VARIABLES.iter().any(|name| variable(name).is_some());
    match (endpoint_variable(settings.service.id), profile.endpoint(settings.service.id)) {
        (Some(url), None) if !is_aws(&url) => {
            ambiguous("AWS_ENDPOINT_URL is overridden by `ignore_configured_endpoint_urls`")
        }
        // The profile's endpoint is ignored if the URL has its own key, because that key is not meant for the profile's server.
        (None, Some(_)) if has_region && settings.login.is_some() => Ok(None),
        (None, Some(url)) if has_region && !is_aws(&url) => {
            ambiguous(&format!("the AWS profile `{}` has an `endpoint_url`", profile.name))
        }
        (_, url) => url.as_deref().map(Endpoint::parse).transpose(),
    }
}

/// The host of a service at AWS.
pub(crate) fn host(service: &str, region: &str, is_fips: bool, is_dual_stack: bool) -> String {
    let partition = PARTITIONS.into_iter().find(|(prefix, _)| region.starts_with(prefix));
    let [domain, dual_stack] = partition.map_or(DOMAINS, |(_, domains)| domains);
    let fips = if is_fips { "-fips" } else { "" };
    match (service, is_dual_stack) {
        ("s3", true) => format!("s3{fips}.dualstack.{region}{domain}"),
        (_, true) => format!("{service}{fips}.{region}{dual_stack}"),
        ("dynamodb", _) if region.starts_with("us-gov-") => format!("{service}.{region}{domain}"),
        _ => format!("{service}{fips}.{region}{domain}"),
    }
}

/// The error for an invalid endpoint. It does not quote the endpoint, which may contain a password.
pub(crate) fn invalid() -> Error {
    refuse(
        "the endpoint is not `http://HOST[:PORT]` or `https://HOST[:PORT]`; check `endpoint=`, AWS_ENDPOINT_URL, or the AWS \
         profile's `endpoint_url`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hosts are those of botocore's endpoint rules.
    #[test]
    fn the_host_depends_on_the_partition_fips_and_ipv6() {
        for (service, region, is_fips, is_dual_stack, expected) in [
            ("s3", "us-east-2", true, true, "s3-fips.dualstack.us-east-2.amazonaws.com"),
            ("s3", "us-gov-west-1", true, false, "s3-fips.us-gov-west-1.amazonaws.com"),
            ("s3", "eusc-de-east-1", false, false, "s3.eusc-de-east-1.amazonaws.eu"),
            ("dynamodb", "us-east-2", true, false, "dynamodb-fips.us-east-2.amazonaws.com"),
            ("dynamodb", "us-east-2", false, true, "dynamodb.us-east-2.api.aws"),
            ("dynamodb", "us-gov-west-1", true, false, "dynamodb.us-gov-west-1.amazonaws.com"),
            ("portal.sso", "cn-north-1", false, false, "portal.sso.cn-north-1.amazonaws.com.cn"),
        ] {
            assert_eq!(host(service, region, is_fips, is_dual_stack), expected);
            assert!(is_aws(&format!("https://{expected}/")), "{expected}");
        }
    }

    #[test]
    fn a_customers_host_in_the_domain_of_aws_is_not_s3() {
        for (host, is_s3) in [
            ("s3.amazonaws.com", true),
            ("elb.s3.eu-west-1.amazonaws.com", true),
            ("s3-eu-west-1.amazonaws.com", true),
            ("locks.s3-fips.dualstack.us-east-2.amazonaws.com", true),
            ("locks.s3-accelerate.amazonaws.com", true),
            ("bucket.vpce-1a2b3c4d-5e6f.s3.us-east-1.vpce.amazonaws.com", true),
            ("s3.cn-north-1.amazonaws.com.cn", true),
            ("s3-proxy-123.eu-west-1.elb.amazonaws.com", false),
            ("minio-0a1b.elb.eu-west-1.amazonaws.com", false),
            ("ec2-192-0-2-1.compute-1.amazonaws.com", false),
            ("vpce-1a2b.vpce-svc-0a1b2.us-east-1.vpce.amazonaws.com", false),
            ("s3.example.com", false),
        ] {
            let endpoint = Endpoint { url: format!("https://{host}/"), region: String::new() };
            assert_eq!(endpoint.is_amazon_s3(), is_s3, "{host}");
        }
    }
}
