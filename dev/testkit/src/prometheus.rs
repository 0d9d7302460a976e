//! Prometheus, which scrapes endpoints on loopback, and its `promtool`.

use std::net::SocketAddr;
use std::process::Command;
use std::{fs, io};

use serde_json::{Value, json};

use crate::http::{self, PATIENCE};
use crate::port::Port;
use crate::server::{Recipe, Server};
use crate::tools;

/// A reserved port on which a test serves metrics.
#[derive(Debug)]
pub struct Endpoint(Port);

impl Endpoint {
    /// Reserves a port.
    ///
    /// # Errors
    /// If no port is free.
    pub fn reserve() -> io::Result<Self> {
        Port::reserve().map(Self)
    }

    /// The address to listen on.
    pub fn addr(&self) -> SocketAddr {
        self.0.addr()
    }

    /// The metrics that it serves now.
    ///
    /// # Errors
    /// If the request fails.
    pub fn scrape(&self) -> io::Result<String> {
        get(self.addr(), "/metrics")
    }
}

/// A running Prometheus.
#[derive(Debug)]
pub struct Prometheus(Server);

impl Prometheus {
    /// Starts a server that scrapes these endpoints every second.
    ///
    /// # Errors
    /// If it is not installed, or does not start.
    pub fn start(endpoints: &[&Endpoint]) -> io::Result<Self> {
        let targets: Vec<_> = endpoints.iter().map(|endpoint| endpoint.addr().to_string()).collect();
        let job =
            json!({"job_name": "test", "scrape_interval": "1s", "static_configs": [{"targets": targets}]});
        let server = Server::start(|port, directory| {
            // JSON is valid YAML.
            fs::write(directory.join("prometheus.yml"), json!({"scrape_configs": [job]}).to_string())?;
            let addr = port.addr();
            Ok(Recipe {
                name: "Prometheus",
                program: tools::program("prometheus")?,
                arguments: vec![
                    "--config.file=prometheus.yml".into(),
                    "--storage.tsdb.path=data".into(),
                    format!("--web.listen-address={addr}"),
                ],
                fake_clock: false,
                ready: Box::new(move || get(addr, "/-/ready").map(drop)),
            })
        });
        server.map(Self)
    }

    /// The current value of each series of a PromQL query.
    ///
    /// # Errors
    /// If the query is invalid, or the request fails.
    pub fn query(&self, query: &str) -> io::Result<Vec<f64>> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let reply: Value =
            serde_json::from_str(&get(self.0.addr(), &format!("/api/v1/query?query={encoded}"))?)?;
        let series = reply["data"]["result"].as_array().into_iter().flatten();
        Ok(series.filter_map(|series| series["value"][1].as_str()?.parse().ok()).collect())
    }
}

/// The `promtool` command.
///
/// # Errors
/// If it is not installed.
pub fn promtool() -> io::Result<Command> {
    tools::program("promtool").map(Command::new)
}

fn get(addr: SocketAddr, path: &str) -> io::Result<String> {
    http::ask(addr, PATIENCE, "GET", path, &[], "")?.ok()
}
