//! Sends one signed request to the first address of the endpoint that serves it.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::{Request, Uri};
use leasehold_core::kit::dns;
use leasehold_core::kit::failover::first_ready;
use leasehold_core::kit::http::{Connector, Failure, Pool, Response};
use leasehold_core::kit::record::ServerClock;
use leasehold_core::kit::retry::Attempts;
use leasehold_core::sync::Unpoisoned;
use leasehold_core::{Env, Moment, Outcome, Result};
use rustls::ClientConfig;

use crate::Service;
use crate::addresses::Addresses;
use crate::endpoint::{Endpoint, invalid};
use crate::error::{self, Fault};

/// How long an idle connection is kept.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(90);

/// What all attempts of a request share.
pub(crate) struct Call<'a, T> {
    pub(crate) operation: &'static str,
    pub(crate) attempts: &'a Attempts,
    pub(crate) decode: &'a (dyn Fn(&Response) -> Result<T, Fault> + Sync),
}

/// The connections to the endpoint.
pub(crate) struct Transport {
    service: Service,
    /// Requests name an IP address, so each address has its own connections. TLS verifies the endpoint's host name.
    pool: Pool,
    scheme: &'static str,
    addresses: Addresses,
    clock: Mutex<Option<ServerClock>>,
    env: Env,
}

impl Transport {
    pub(crate) fn new(
        service: Service,
        endpoint: &Endpoint,
        tls: ClientConfig,
        timeout: Duration,
        env: Env,
    ) -> Result<Self> {
        let uri: Uri = endpoint.url.parse().map_err(|_| invalid())?;
        let host = uri.host().ok_or_else(invalid)?;
        let (scheme, port) = if uri.scheme_str() == Some("https") { ("https", 443) } else { ("http", 80) };
        let name = match scheme {
            "https" => Some(host.trim_matches(['[', ']']).to_owned().try_into().map_err(|_| invalid())?),
            _ => None,
        };
        Ok(Self {
            service,
            pool: Connector::new(tls, name, timeout).pool(IDLE_MAX),
            scheme,
            addresses: Addresses::new(host, uri.port_u16().unwrap_or(port)),
            clock: Mutex::default(),
            env,
        })
    }

    pub(crate) fn server_clock(&self) -> Option<ServerClock> {
        *self.clock.lock().unpoisoned()
    }

    /// Makes later requests open new connections.
    pub(crate) fn discard_connections(&self) {
        self.pool.discard_connections();
    }

    /// Makes the next request repeat the DNS lookup, because the endpoint's addresses may have changed.
    pub(crate) fn expire_addresses(&self) {
        self.addresses.expire();
    }

    /// Tries the endpoint's addresses in turn. The next address is tried if one responds with a server error, or does not
    /// respond within its share of the time.
    pub(crate) async fn send<T>(
        &self,
        call: &Call<'_, T>,
        signed: &Request<Bytes>,
        until: Moment,
    ) -> Result<T, Fault> {
        let addresses = self.addresses.get(&self.env, until).await.map_err(|cause| {
            let error = error::no_response(self.service, call.operation, Failure::NotSent(cause.into()));
            Fault::Again(dns::explain(error, &self.addresses.host))
        })?;
        let served = first_ready(&self.env, until, addresses, |address| async move {
            self.send_to(address, call, signed).await.inspect(|_| self.addresses.prefer(address))
        });
        // A slow lookup may have left too little time for the request.
        let timed_out = || dns::explain(error::timed_out(self.service, call.operation), &self.addresses.host);
        let served = served.await.unwrap_or_else(|| Err(timed_out()));
        served.unwrap_or_else(|error| {
            self.addresses.expire();
            Err(Fault::Again(error))
        })
    }

    /// Sends the request to one address. The outer error means that this address failed, so the next one should be tried.
    async fn send_to<T>(
        &self,
        address: SocketAddr,
        call: &Call<'_, T>,
        signed: &Request<Bytes>,
    ) -> Result<Result<T, Fault>> {
        let Call { operation, attempts, decode } = *call;
        let no_response = |failure| error::no_response(self.service, operation, failure);
        // Signing has set the `Host` header.
        let mut request = signed.clone();
        let path = signed.uri().path_and_query().map_or("/", |path| path.as_str());
        let uri = format!("{}://{address}{path}", self.scheme).parse::<Uri>();
        *request.uri_mut() = uri.map_err(|why| no_response(Failure::NotSent(why.into())))?;
        let sent = self.env.now();
        let response = self.pool.send(request, attempts).await.map_err(|failure| {
            // Stop retrying, because a retry would get the same invalid certificate. The remaining addresses are still tried,
            // because one may have a valid certificate.
            if let (Failure::NotSent(_), Some(rustls::Error::InvalidCertificate(_))) =
                (&failure, failure.find())
            {
                attempts.stop();
            }
            no_response(failure)
        })?;
        *self.clock.lock().unpoisoned() =
            response.date().map(|seconds| ServerClock::new(seconds, sent, self.env.now()));
        let decoded = decode(&response);
        match &decoded {
            Err(Fault::Again(error) | Fault::Failed(error)) if error.outcome() != Outcome::NotApplied => {}
            _ => attempts.settle(),
        }
        match decoded {
            Err(Fault::Again(error)) => {
                attempts.count_refusal();
                if response.head.status.is_server_error() { Err(error) } else { Ok(Err(Fault::Again(error))) }
            }
            decoded => Ok(decoded),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use leasehold_core::{Error, ErrorKind, tls};
    use leasehold_testkit::mock::{HttpMock, response};

    use super::*;

    fn responding(status: u16) -> SocketAddr {
        HttpMock::start(move |_| response(status, "{}")).addr()
    }

    #[tokio::test]
    async fn send_skips_bad_addresses_and_remembers_the_working_one() {
        let (env, timeout) = (Env::system(), Duration::from_secs(60));
        let endpoint = Endpoint { url: "http://localhost:1/".into(), region: "local".into() };
        let service = Service { id: "test", title: "Test", resource: "thing" };
        let transport =
            Transport::new(service, &endpoint, tls::settings(None).unwrap(), timeout, env.clone()).unwrap();
        let (silent, serving) = (TcpListener::bind("127.0.0.1:0").unwrap(), responding(200));
        transport.addresses.set(vec![silent.local_addr().unwrap(), responding(503), serving]);
        let until = env.now() + timeout;
        let decode = |response: &Response| match response.head.status.is_success() {
            true => Ok(()),
            false => Err(Fault::Again(Error::new(ErrorKind::Unavailable, "test", "refused"))),
        };
        let call = Call { operation: "test", attempts: &Attempts::default(), decode: &decode };
        transport.send(&call, &Request::default(), until).await.unwrap();
        assert_eq!(transport.addresses.get(&env, until).await.unwrap()[0], serving);
    }
}
