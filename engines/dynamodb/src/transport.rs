//! Sends one signed request to the first address of the endpoint that serves it.

use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::header::DATE;
use hyper::{Request, Uri};
use hyper_rustls::{FixedServerNameResolver, HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use leasehold_core::kit::failover::first_ready;
use leasehold_core::kit::record::ServerClock;
use leasehold_core::kit::retry::Attempts;
use leasehold_core::{Env, Moment, Outcome, Result};
use reqsign_core::time::Timestamp;
use rustls::ClientConfig;
use serde_json::Value;

use crate::addresses::Addresses;
use crate::endpoint::{Endpoint, invalid};
use crate::error::{self, Fault};
use crate::tls::TlsConfigs;

/// How long a provider of credentials may take to accept a connection. Outside EC2, the instance metadata service never does.
const PROVIDER_CONNECT_MAX: Duration = Duration::from_secs(1);

pub(crate) type Hyper = Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

/// The connections to DynamoDB.
pub(crate) struct Transport {
    /// Requests name an IP address, so each address has its own connections. TLS verifies the endpoint's host name.
    client: Hyper,
    scheme: &'static str,
    addresses: Addresses,
    endpoint: Endpoint,
    clock: Mutex<Option<ServerClock>>,
    env: Env,
}

impl Transport {
    /// Also returns a client for the providers of credentials.
    pub(crate) fn new(
        endpoint: &Endpoint,
        tls: &TlsConfigs,
        timeout: Duration,
        env: Env,
    ) -> Result<(Self, Hyper)> {
        let uri: Uri = endpoint.url.parse().map_err(|_| invalid())?;
        let host = uri.host().ok_or_else(invalid)?;
        let (scheme, port) = if uri.scheme_str() == Some("https") { ("https", 443) } else { ("http", 80) };
        let client = |tls: &ClientConfig, name: Option<FixedServerNameResolver>, connect_timeout| {
            let mut tcp = HttpConnector::new();
            tcp.set_nodelay(true);
            tcp.set_connect_timeout(Some(connect_timeout));
            tcp.enforce_http(false);
            let mut https = HttpsConnectorBuilder::new().with_tls_config(tls.clone()).https_or_http();
            if let Some(name) = name {
                https = https.with_server_name_resolver(name);
            }
            let connector = https.enable_http1().wrap_connector(tcp);
            Client::builder(TokioExecutor::new()).pool_timer(TokioTimer::new()).build(connector)
        };
        let name = match scheme {
            "https" => Some(host.trim_matches(['[', ']']).to_owned().try_into().map_err(|_| invalid())?),
            _ => None,
        };
        let transport = Self {
            client: client(&tls.endpoint, name.map(FixedServerNameResolver::new), timeout),
            scheme,
            addresses: Addresses::new(host, uri.port_u16().unwrap_or(port)),
            endpoint: endpoint.clone(),
            clock: Mutex::default(),
            env,
        };
        Ok((transport, client(&tls.providers, None, PROVIDER_CONNECT_MAX)))
    }

    /// The server's clock according to the latest response, if that had a `Date` header.
    pub(crate) fn server_clock(&self) -> Option<ServerClock> {
        *self.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The endpoint may have moved: the next request resolves its name again.
    pub(crate) fn expire_addresses(&self) {
        self.addresses.expire();
    }

    /// An address that is silent, or responds with a server error, costs its share of the time before the next is tried.
    pub(crate) async fn send(
        &self,
        operation: &'static str,
        request: &Request<Bytes>,
        until: Moment,
        attempts: &Attempts,
    ) -> Result<Value, Fault> {
        let addresses = self.addresses.get(&self.env, operation, until).await.map_err(Fault::Again)?;
        let served = first_ready(&self.env, until, addresses, |address| async move {
            attempts.start();
            let served = self.send_to(address, operation, request, attempts).await;
            let is_rejected = match &served {
                Ok(Ok(_)) => false,
                Ok(Err(Fault::Condition(_))) => true,
                Ok(Err(Fault::Again(error) | Fault::Failed(error))) | Err(error) => {
                    error.outcome() == Outcome::NotApplied
                }
            };
            if is_rejected {
                attempts.settle();
            }
            served.inspect(|_| self.addresses.prefer(address))
        });
        served.await.unwrap_or_else(|| Err(error::late(operation))).unwrap_or_else(|error| {
            self.addresses.expire();
            Err(Fault::Again(error))
        })
    }

    /// The outer error means that this address cannot serve.
    async fn send_to(
        &self,
        address: SocketAddr,
        operation: &'static str,
        signed: &Request<Bytes>,
        attempts: &Attempts,
    ) -> Result<Result<Value, Fault>> {
        // Signing has set the `Host` header.
        let mut request = signed.clone().map(Full::new);
        let uri = format!("{}://{address}/", self.scheme).parse::<Uri>();
        *request.uri_mut() = uri.map_err(|why| error::not_reached(operation, why))?;
        let sent = self.env.now();
        let response = match self.client.request(request).await {
            Ok(response) => response,
            Err(why) if !why.is_connect() => return Err(error::broken(operation, why)),
            // A retry would get the same certificate. Another address may have the right one.
            Err(why) if error::is_untrusted(&why) => {
                attempts.stop();
                return Err(error::not_reached(operation, why));
            }
            Err(why) => return Err(error::not_reached(operation, why)),
        };
        let (head, body) = response.into_parts();
        let body = body.collect().await.map_err(|why| error::broken(operation, why))?.to_bytes();
        let date = head.headers.get(DATE).and_then(|date| Timestamp::parse_rfc2822(date.to_str().ok()?).ok());
        let seconds = date.and_then(|date| date.as_second().try_into().ok());
        *self.clock.lock().unwrap_or_else(PoisonError::into_inner) =
            seconds.map(|seconds| ServerClock::new(seconds, sent, self.env.now()));
        if head.status.is_success()
            && let Ok(answer @ Value::Object(_)) = serde_json::from_slice(&body)
        {
            return Ok(Ok(answer));
        }
        let fault = error::refused(operation, head.status, &body, &self.endpoint);
        if matches!(fault, Fault::Again(_)) {
            attempts.count_refusal();
        }
        match fault {
            Fault::Again(error) if head.status.is_server_error() => Err(error),
            fault => Ok(Err(fault)),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::thread;

    use super::*;

    /// A server that answers one request with this status.
    fn responding(status: u16) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        thread::spawn(move || {
            let mut stream = listener.accept().unwrap().0;
            assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
            write!(stream, "HTTP/1.1 {status} Mock\r\ncontent-length: 2\r\n\r\n{{}}").unwrap();
        });
        address
    }

    #[tokio::test]
    async fn silent_and_failing_addresses_are_skipped_and_the_serving_one_is_remembered() {
        let (env, timeout) = (Env::system(), Duration::from_secs(60));
        let endpoint = Endpoint { url: "http://localhost:1/".into(), region: "local".into() };
        let tls = TlsConfigs::new(&crate::Config::new("locks")).unwrap();
        let transport = Transport::new(&endpoint, &tls, timeout, env.clone()).unwrap().0;
        let (silent, serving) = (TcpListener::bind("127.0.0.1:0").unwrap(), responding(200));
        transport.addresses.set(vec![silent.local_addr().unwrap(), responding(503), serving]);
        let until = env.now() + timeout;
        transport.send("test", &Request::default(), until, &Attempts::default()).await.unwrap();
        assert_eq!(transport.addresses.get(&env, "test", until).await.unwrap()[0], serving);
    }
}
