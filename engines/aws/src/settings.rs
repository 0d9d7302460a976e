//! What an engine tells the client about its service and its URL.

use std::path::Path;
use std::time::Duration;

use leasehold_core::tls::{Mode, Tls};

use crate::profile::Profile;

/// The environment variable that names a file with additional CA certificates.
pub const CA_BUNDLE: &str = "AWS_CA_BUNDLE";

/// An AWS service.
#[derive(Clone, Copy, Debug)]
pub struct Service {
    /// Its name in signatures, host names and variables, which is also the engine's URL scheme: `dynamodb`.
    pub id: &'static str,
    /// Its name in messages: `DynamoDB`.
    pub title: &'static str,
    /// The kind of resource that an engine URL names: `table`.
    pub resource: &'static str,
}

/// The settings of a client. Fields that are `None` default to the environment's values.
#[derive(Clone, Copy)]
pub struct Settings<'a> {
    /// The service.
    pub service: Service,
    /// The name of the table or other resource, for messages.
    pub resource: &'a str,
    /// Whether the engine URL names the same resource for every account, as an ARN or a bucket's name does. The choice of
    /// credentials then cannot lead to other locks.
    pub is_unique: bool,
    /// The region.
    pub region: Option<&'a str>,
    /// The endpoint, as [`Endpoint::parse`](crate::Endpoint::parse) returns it.
    pub endpoint: Option<&'a str>,
    /// An access key and its secret.
    pub login: Option<&'a (String, String)>,
    /// The profile in `~/.aws`.
    pub profile: Option<&'a str>,
    /// The certificate files for an `https` endpoint.
    pub tls: &'a Tls,
    /// The TLS verification mode for an `https` endpoint. By default, the certificate and the host name are verified.
    pub tls_mode: Option<Mode>,
    /// The value of [`CA_BUNDLE`], which the engine reads with its URL.
    pub ca_bundle: Option<&'a Path>,
    /// How long a request and its retries may take.
    pub timeout: Duration,
}

impl Settings<'_> {
    /// Reads a setting of the selected profile, such as `s3.addressing_style`.
    pub fn profile_setting(&self, key: &str) -> Option<String> {
        Profile::read(self.profile).ok()?.get(key)
    }
}
