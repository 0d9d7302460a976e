//! Starts and stops the service.

use std::net::SocketAddr;
use std::sync::Arc;

use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use leasehold::{Engine, Error, ErrorKind, Result};
use tokio::net::TcpListener;

use crate::api;
use crate::config::Config;
use crate::service::Service;

/// A lock service that is bound to its address.
pub struct Server {
    service: Arc<Service>,
    listener: TcpListener,
    address: SocketAddr,
}

impl Server {
    /// Checks the settings and binds the address.
    ///
    /// The engine is never dropped, even after the server has stopped or panicked: dropping an engine with sessions would close
    /// them, and free locks that remote holders still count on.
    ///
    /// # Errors
    /// If the engine, the settings or the address cannot be used.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn bind(engine: Arc<dyn Engine>, config: Config) -> Result<Self> {
        let failed = |error: std::io::Error| Error::new(ErrorKind::InvalidInput, "serve", error.to_string());
        let listener = TcpListener::bind(config.listen).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let service = Arc::new(Service::new(engine, config)?);
        std::mem::forget(Arc::clone(&service.engine));
        Ok(Self { service, listener, address })
    }

    /// The address that it listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `stop` resolves, and then answers the requests that are open. It releases no lock.
    ///
    /// # Cancel safety
    /// Dropping the future stops accepting connections.
    pub async fn run(self, stop: impl Future<Output = ()>) {
        let router = api::router(Arc::clone(&self.service));
        let accept = async {
            while let Ok((stream, _)) = self.listener.accept().await {
                drop(stream.set_nodelay(true));
                let service = TowerToHyperService::new(router.clone());
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        };
        tokio::select! {
            () = accept => {}
            () = self.service.sweep_claims() => {}
            () = self.service.sample_contention() => {}
            () = stop => {}
        }
        self.service.stop();
    }
}
