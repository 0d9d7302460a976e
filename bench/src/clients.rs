//! Many separate clients of one engine, as a fleet of programs has them.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use leasehold_bench::Load;
use leasehold_core::engine::Reach;
use leasehold_core::{Client, Error, ErrorKind, Result};
use leasehold_testkit::proxy::Proxy;
use tempfile::TempDir;

use crate::args::{Args, Which};
use crate::contest::Contest;
use crate::service::process::{Service, raise_file_limit};

const LOOPBACK: &str = "127.0.0.1:";

/// The clients, and what they are connected through.
pub(crate) struct Clients {
    pub(crate) all: Vec<Client>,
    pub(crate) proxies: Vec<Proxy>,
    _service: Option<Service>,
    _scratch: TempDir,
}

impl Clients {
    /// Connects one client for each of the load's tasks, to the engine or to a lock service over it.
    pub(crate) async fn connect(contest: Contest, args: &Args, load: &Load) -> Result<Self> {
        if contest.reach() == Reach::Process {
            let message = "this case needs an engine that clients can share, such as `--start redis`";
            return Err(Error::new(ErrorKind::InvalidInput, "bench", message));
        }
        raise_file_limit()?;
        let service = args.through_service.then(|| Service::start(&contest)).transpose()?;
        let url =
            service.as_ref().map_or(contest.url().to_owned(), |it| format!("leasehold://{}", it.address()));
        let delay =
            args.delay.or(matches!(args.case, Some(Which::Link | Which::Shop)).then_some(Duration::ZERO));
        let (url, proxies) = match delay {
            Some(delay) => delayed(&url, delay).map_err(|e| {
                Error::new(ErrorKind::InvalidInput, "bench", "cannot delay the link").with_source(e)
            })?,
            None => (url, Vec::new()),
        };
        let scratch = contest.close_engine();
        let mut all = Vec::new();
        for nth in 1..=load.tasks {
            let engine = leasehold::open(&url).await.map_err(|error| error.with("client", nth))?;
            all.push(Client::builder_dyn(engine).ttl(load.ttl).spawn()?);
        }
        Ok(Self { all, proxies, _service: service, _scratch: scratch })
    }
}

/// Starts a proxy that adds this round trip for each loopback address in the URL. Returns the URL with the proxies' addresses.
pub(crate) fn delayed(url: &str, round_trip: Duration) -> io::Result<(String, Vec<Proxy>)> {
    let mut proxies = Vec::new();
    let url = replace_addresses(url, |server| {
        let proxy = Proxy::before(server, 0)?;
        proxy.delay(round_trip / 2, Duration::ZERO);
        let address = proxy.addr();
        proxies.push(proxy);
        Ok(address)
    })?;
    Ok((url, proxies))
}

/// Replaces each loopback address in the URL. It is an error if the URL has none.
pub(crate) fn replace_addresses(
    url: &str,
    mut replace: impl FnMut(SocketAddr) -> io::Result<SocketAddr>,
) -> io::Result<String> {
    if !url.contains(LOOPBACK) {
        return Err(io::Error::other(format!(
            "the engine's URL needs an address of the form {LOOPBACK}PORT"
        )));
    }
    let mut parts = url.split(LOOPBACK);
    let mut url = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (port, rest) = part.split_at(part.find(|c: char| !c.is_ascii_digit()).unwrap_or(part.len()));
        let server = SocketAddr::from((Ipv4Addr::LOCALHOST, port.parse().map_err(io::Error::other)?));
        url = format!("{url}{}{rest}", replace(server)?);
    }
    Ok(url)
}
