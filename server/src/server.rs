//! Starts and stops the service.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use leasehold::url::format_duration;
use leasehold::{Engine, Result};
use tokio::net::TcpListener;

use crate::access::Access;
use crate::config::Config;
use crate::config::files::Reloaded;
use crate::engine::check_all;
use crate::listener::tls::Certificate;
use crate::listener::{Connections, socket, tls};
use crate::service::Service;

/// How long open requests may take to finish after the service has begun to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A lock service that is bound to its address.
pub struct Server {
    service: Arc<Service>,
    listener: TcpListener,
    address: SocketAddr,
    tls: Option<Reloaded<Certificate>>,
}

impl Config {
    /// Checks the settings and reads their files, as [`Server::bind`] does. It needs no engine, and binds nothing.
    ///
    /// # Errors
    /// [`InvalidInput`](leasehold::ErrorKind::InvalidInput) if the settings are unsafe or a file cannot be used. The message names
    /// the flags of `leasehold serve`.
    pub fn check(&self) -> Result<()> {
        self.check_exposure()?;
        self.limits.check()?;
        Access::new(self)?;
        self.tls.as_ref().map(tls::load).transpose()?;
        Ok(())
    }
}

impl Server {
    /// [Checks](Config::check) the settings and binds the address. It raises the process's soft limit on open files as far as the
    /// limit on connections needs. With routes, it connects to their engines, and logs a warning if one does not answer.
    ///
    /// The engine is never dropped, even after the server has stopped or panicked: dropping an engine with sessions would close
    /// them, and free locks that remote holders still count on.
    ///
    /// This method [turns off local handoff](leasehold_core::kit::forward::disable_local_handoff) for the whole process, so it is
    /// safe to pass an engine that was opened while local handoff was on.
    ///
    /// # Errors
    /// If the engine, the settings or the address cannot be used.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn bind(engine: Arc<dyn Engine>, mut config: Config) -> Result<Self> {
        config.check()?;
        socket::fit_file_limit(&mut config);
        let tls = config.tls.as_ref().map(tls::load).transpose()?;
        let (listener, address) = socket::bind(config.listen)?;
        check_all(&*engine)?;
        let service = Arc::new(Service::new(engine, config)?);
        std::mem::forget(Arc::clone(&service.engine));
        if let Err(error) = service.connect_routes().await {
            service.log(log::Level::Warn, &format!("a route is not usable yet: {error}"));
        }
        Ok(Self { service, listener, address, tls })
    }

    /// The address that the server listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `stop` resolves. It then stops accepting connections, ends the long polls, and gives the open requests 10 s to
    /// finish. It releases no lock.
    ///
    /// # Cancel safety
    /// Dropping the future closes all connections without answering their requests.
    pub async fn run(self, stop: impl Future<Output = ()>) {
        let Self { service, listener, tls, .. } = self;
        let mut connections = Connections::new(&service);
        tokio::select! {
            () = connections.accept(listener, tls.as_ref()) => {}
            () = reload(&service, tls.as_ref()) => {}
            () = service.keep_connecting_routes() => {}
            () = service.sweep_claims() => {}
            () = service.finish_reservations() => {}
            () = service.sample_contention() => {}
            () = stop => {}
        }
        service.stop();
        if service.env.clock.in_time(service.env.now() + STOP_TIMEOUT, connections.drain()).await.is_none() {
            let line = format!(
                "closing the connections that are still busy after {}",
                format_duration(STOP_TIMEOUT)
            );
            service.log(log::Level::Warn, &line);
        }
    }
}

/// Reloads the bearer tokens and the certificate, for as long as the service runs.
async fn reload(Service { access, env, config, .. }: &Service, tls: Option<&Reloaded<Certificate>>) {
    let tokens = async {
        if let Access::Tokens(tokens) = access {
            tokens.watch(env, config.log, "the bearer tokens", |_| None).await;
        }
    };
    let certificate = async {
        if let Some(tls) = tls {
            tls.watch(env, config.log, "the certificate", Certificate::fault).await;
        }
    };
    tokio::join!(tokens, certificate, std::future::pending::<()>());
}
