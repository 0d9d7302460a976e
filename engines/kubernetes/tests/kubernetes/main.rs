//! The engine on a real API server, and on a mock for responses that are hard to provoke. No test reads the process's own
//! variables or kubeconfig, so nothing reaches another cluster.

mod bad_input;
mod client_go;
mod credentials;
mod kubectl;
mod leases;
mod prune;
mod responses;

use std::time::Duration;

use leasehold_core::url::EngineUrl;
use leasehold_core::{Claim, Client, Engine, Env, Result};
use leasehold_kubernetes::Config;
use leasehold_testkit::requests;

async fn try_open_with(url: &str, variables: &[(&str, &str)]) -> Result<impl Engine + use<>> {
    let url = EngineUrl::parse(url)?.with_variables(variables.iter().copied());
    leasehold_kubernetes::open(Config::from_url(url)?, Env::system()).await
}

async fn open(url: &str) -> impl Engine + use<> {
    try_open_with(url, &[]).await.unwrap()
}

/// The error message for a URL that cannot be opened.
async fn refused(url: &str) -> String {
    try_open_with(url, &[]).await.expect_err("the URL is refused").to_string()
}

async fn client(url: &str, ttl: Duration) -> Client {
    Client::builder(open(url).await).ttl(ttl).spawn().unwrap()
}

/// A claim to a mutex, with a TTL that no test outlives.
fn claim(name: &str, id: u128) -> Claim {
    Claim { ttl: Duration::from_secs(3600), ..requests::claim(name, id) }
}

/// A kubeconfig with one context, whose cluster and user have these fields in YAML's flow style.
fn kubeconfig(cluster: &str, user: &str) -> String {
    format!(
        "current-context: test\ncontexts: [{{name: test, context: {{cluster: c, user: u}}}}]\n\
         clusters: [{{name: c, cluster: {{{cluster}}}}}]\nusers: [{{name: u, user: {{{user}}}}}]\n"
    )
}

/// Writes a kubeconfig into a directory, and returns the URL that uses it.
fn url_of(directory: &std::path::Path, kubeconfig: &str) -> String {
    let path = directory.join("kubeconfig");
    std::fs::write(&path, kubeconfig).unwrap();
    format!("kubernetes://locks?kubeconfig={}", path.display())
}
