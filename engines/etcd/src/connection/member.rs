//! An authenticated gRPC connection to one member of the cluster.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, RwLock};

use futures_util::{Stream, StreamExt, stream};
use leasehold_core::credentials::Login;
use leasehold_core::sync::Unpoisoned;
use tokio::sync::{mpsc, oneshot};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::http2::Connection;
use super::transport::Endpoint;
use super::watch::{WatchStream, Watches};
use crate::wire::messages::{AuthenticateRequest, Call};

/// The largest reply to decode. The key list of a session with many locks exceeds tonic's default.
const REPLY_BYTES_MAX: usize = 256 << 20;

pub(crate) struct Member {
    pub(crate) address: String,
    grpc: Grpc<Connection>,
    connection: Connection,
    /// The token, and the login that it was issued for.
    token: RwLock<Option<(Token, Login)>>,
    /// The last login that the server refused, with the error. Locked while logging in, so that concurrent requests
    /// share one attempt.
    last_refusal: tokio::sync::Mutex<Option<(Login, Status)>>,
    /// How many logins were refused. If the count rises while a task waits for `last_refusal`, and the task has the
    /// refused credentials, it returns the stored error instead of trying them again.
    refusals: AtomicU64,
    watches: Mutex<Option<Watches>>,
}

/// The authentication token that the server returns for a login.
pub(crate) type Token = MetadataValue<Ascii>;

/// Omits the authentication token, which is a secret.
impl fmt::Debug for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Member").field("address", &self.address).finish_non_exhaustive()
    }
}

impl Member {
    pub(crate) fn new(endpoint: &Endpoint, connection: Connection) -> Self {
        let grpc = Grpc::with_origin(connection.clone(), endpoint.origin.clone());
        Self {
            address: endpoint.address.clone(),
            grpc: grpc.max_decoding_message_size(REPLY_BYTES_MAX),
            connection,
            token: RwLock::default(),
            last_refusal: tokio::sync::Mutex::default(),
            refusals: AtomicU64::new(0),
            watches: Mutex::default(),
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.connection.is_closed()
    }

    pub(crate) fn token(&self) -> Option<Token> {
        self.token.read().unpoisoned().as_ref().map(|(token, _)| token.clone())
    }

    /// Whether the token was issued for another login.
    pub(crate) fn has_other_login(&self, login: &Login) -> bool {
        self.token.read().unpoisoned().as_ref().is_some_and(|(_, own)| own != login)
    }

    /// Gets a new token, unless another task has already replaced `stale`.
    pub(crate) async fn log_in(&self, login: &Login, stale: Option<&Token>) -> Result<(), Status> {
        // One login serves all tasks, because the server is slow to check a password.
        let refusals = self.refusals.load(Ordering::Relaxed);
        let mut refusal = self.last_refusal.lock().await;
        if self.token().as_ref() != stale {
            return Ok(());
        }
        if let Some((refused, refusal)) = &*refusal
            && refused == login
            && self.refusals.load(Ordering::Relaxed) != refusals
        {
            return Err(refusal.clone());
        }
        let [name, password] = [&login.user, &login.password].map(|part| part.clone().unwrap_or_default());
        // Send no token: etcd would reject an expired one before it checks the password.
        let token = match self.send_with(None, AuthenticateRequest { name, password }).await {
            Ok(answer) => answer
                .token
                .parse()
                .map_err(|_| Status::internal("the authentication token is not a valid header value"))?,
            // Requests need no token on this cluster.
            Err(status) if status.message() == "etcdserver: authentication is not enabled" => return Ok(()),
            Err(status) => {
                self.refusals.fetch_add(1, Ordering::Relaxed);
                *refusal = Some((login.clone(), status.clone()));
                return Err(status);
            }
        };
        *self.token.write().unpoisoned() = Some((token, login.clone()));
        Ok(())
    }

    /// Sends a request once, without a timeout.
    pub(crate) async fn send<C: Call>(&self, request: C) -> Result<C::Reply, Status> {
        if C::STREAMED {
            return self.send_streamed(request).await;
        }
        self.send_with(self.token(), request).await
    }

    /// Sends one request on a stream, and keeps the sending side open until the reply arrives, because
    /// `etcd grpc-proxy` ends a half-closed stream at once.
    async fn send_streamed<C: Call>(&self, request: C) -> Result<C::Reply, Status> {
        let (open, closed) = oneshot::channel::<()>();
        let requests = stream::iter([request]).chain(stream::pending().take_until(closed));
        let mut answers = self.stream(requests).await?;
        let answer = answers.message().await?.ok_or_else(|| Status::unavailable("the stream ended"))?;
        drop(open);
        // Read the stream to its end. Dropping it would cancel it, which etcd counts as a failed request.
        tokio::spawn(async move { drop(answers.message().await) });
        Ok(answer)
    }

    async fn send_with<C: Call>(&self, token: Option<Token>, request: C) -> Result<C::Reply, Status> {
        let (mut grpc, request) = (self.grpc.clone(), with_metadata(token, request));
        grpc.ready().await.map_err(|e| Status::from_error(e.into()))?;
        let codec = ProstCodec::<C, C::Reply>::default();
        Ok(grpc.unary(request, PathAndQuery::from_static(C::PATH), codec).await?.into_inner())
    }

    /// Opens a bidirectional stream.
    pub(crate) fn stream<C: Call, S: Stream<Item = C> + Send + 'static>(
        &self,
        requests: S,
    ) -> impl Future<Output = Result<Streaming<C::Reply>, Status>> + Send + use<C, S> {
        let (mut grpc, requests) = (self.grpc.clone(), with_metadata(self.token(), requests));
        async move {
            grpc.ready().await.map_err(|e| Status::from_error(e.into()))?;
            let codec = ProstCodec::<C, C::Reply>::default();
            Ok(grpc.streaming(requests, PathAndQuery::from_static(C::PATH), codec).await?.into_inner())
        }
    }

    /// Returns the member's watch stream, and opens one if it is missing or closed.
    pub(crate) fn watch_stream(&self) -> Arc<WatchStream> {
        let mut watches = self.watches();
        let open = watches.take().filter(Watches::is_open).unwrap_or_else(|| {
            let (requests, mut sent) = mpsc::unbounded_channel();
            // The task must not own the member, because dropping the member is what aborts the task.
            Watches::spawn(requests, self.stream(stream::poll_fn(move |cx| sent.poll_recv(cx))))
        });
        Arc::clone(&watches.insert(open).shared)
    }

    pub(crate) fn watches(&self) -> MutexGuard<'_, Option<Watches>> {
        self.watches.lock().unpoisoned()
    }
}

fn with_metadata<T>(token: Option<Token>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    // Makes a member without a leader fail requests and watches, instead of leaving them to hang.
    request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
    if let Some(token) = token {
        request.metadata_mut().insert("token", token);
    }
    request
}
