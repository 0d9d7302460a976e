//! The process of one replica of the lock service: this program again, with the role `replica`.

use std::net::SocketAddr;
use std::process::ExitCode;

use leasehold_server::{Config, Server};
use tokio::signal::unix::{SignalKind, signal};

use crate::verdict::{Verdict, note};

/// What a replica serves, and where.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The URL of the engine behind the service.
    engine: String,
    listen: SocketAddr,
}

/// Serves until SIGTERM.
pub(crate) fn main(args: &Args) -> ExitCode {
    match serve(args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            note(&failure.to_string());
            ExitCode::FAILURE
        }
    }
}

fn serve(args: &Args) -> Verdict {
    let mut config = Config::default();
    config.listen = args.listen;
    config.log = |level, line| note(&format!("{level}: {line}"));
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let server = Server::bind(leasehold_server::open(&args.engine).await?, config).await?;
        server.run(async { terminate.recv().await.unwrap_or_default() }).await;
        Ok(())
    })
}
