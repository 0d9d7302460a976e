//! The server layer.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderName, HeaderValue, Request, Response};
use tower_layer::Layer;
use tower_service::Service;

use super::handler;
use super::refusal::Refusal;
use crate::{Memory, Sequencer};

/// The header that carries a [`Sequencer`].
pub const HEADER: HeaderName = HeaderName::from_static(NAME);

/// The header's name as a string.
pub(super) const NAME: &str = "fencing-token";

type Answer<B, E> = Pin<Box<dyn Future<Output = Result<Response<B>, E>> + Send>>;

type LockOf = Arc<dyn Fn(&http::Uri) -> String + Send + Sync>;

/// A layer that refuses requests with stale tokens.
#[derive(Clone)]
pub struct FenceLayer {
    fence: Memory,
    lock: Option<LockOf>,
    root: Option<Arc<str>>,
    optional: bool,
    grace: Option<Duration>,
}

/// A service behind a fence.
#[derive(Clone, Debug)]
pub struct Fenced<S> {
    inner: S,
    layer: FenceLayer,
}

/// A [`FenceLayer`] for a gRPC-only service, such as one built with tonic. See [`FenceLayer::grpc`].
#[derive(Clone, Debug)]
pub struct GrpcFenceLayer(FenceLayer);

/// A gRPC service behind a fence.
#[derive(Clone, Debug)]
pub struct GrpcFenced<S> {
    inner: S,
    layer: FenceLayer,
}

impl FenceLayer {
    /// Creates a layer that requires a token on every request. By default it accepts the token of any lock, so name the
    /// expected lock with [`lock`](Self::lock) or [`lock_of`](Self::lock_of) unless you control the clients.
    pub fn new(fence: Memory) -> Self {
        Self { fence, lock: None, root: None, optional: false, grace: None }
    }

    /// Requires every request's token to belong to this lock.
    #[must_use]
    pub fn lock(self, name: &str) -> Self {
        let name = name.to_owned();
        self.lock_of(move |_| name.clone())
    }

    /// Derives the required lock from each request's URI.
    #[must_use]
    pub fn lock_of(mut self, lock: impl Fn(&http::Uri) -> String + Send + Sync + 'static) -> Self {
        self.lock = Some(Arc::new(lock));
        self
    }

    /// Requires every request's token to belong to a node of the [hierarchy](leasehold_core::Hierarchy) with this root. The holder
    /// of an ancestor of the required [lock](Self::lock) is then admitted too.
    #[must_use]
    pub fn hierarchy(mut self, root: &str) -> Self {
        self.root = Some(root.into());
        self
    }

    /// Lets requests without a token pass unfenced, for the transition until all clients send one.
    #[must_use]
    pub fn optional(mut self) -> Self {
        self.optional = true;
        self
    }

    /// Cancels a handler that is still running this long after a later holder has arrived. [`Duration::MAX`] means never.
    ///
    /// If an operation that the handler has started, such as a database write, completes after the cancellation, it is no longer
    /// fenced. So choose a duration that is longer than any such operation can take. The default depends on the
    /// [type of the request body](super#stalled-requests).
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = Some(grace);
        self
    }

    /// Adapts the layer to a gRPC-only service, such as one built with tonic. A refusal is then a status without a
    /// body.
    pub fn grpc(self) -> GrpcFenceLayer {
        GrpcFenceLayer(self)
    }

    /// The request's sequencer, or `None` if it may pass without one.
    fn who<B>(&self, request: &Request<B>) -> Result<Option<Sequencer>, Refusal> {
        let Some(header) = request.headers().get(HEADER) else {
            return if self.optional { Ok(None) } else { Err(Refusal::Missing) };
        };
        let who = parse(header).map_err(Refusal::Malformed)?;
        let presented = who.name().as_str();
        let top = who.ancestors().first().unwrap_or(&who).name().as_str();
        if let Some(root) = self.root.as_deref().filter(|&root| root != top) {
            return Err(Refusal::OtherRoot { presented: top.to_owned(), expected: root.to_owned() });
        }
        match self.lock.as_ref().map(|lock| lock(request.uri())) {
            Some(expected) if !self.covers(presented, &expected) => {
                Err(Refusal::OtherLock { presented: presented.to_owned(), expected })
            }
            _ => Ok(Some(who)),
        }
    }

    /// Whether the holder of the lock `presented` may access a resource under the lock `expected`.
    fn covers(&self, presented: &str, expected: &str) -> bool {
        let below = expected.strip_prefix(presented);
        below.is_some_and(|below| below.is_empty() || (self.root.is_some() && below.starts_with('/')))
    }
}

fn parse(header: &HeaderValue) -> leasehold_core::Result<Sequencer> {
    // A header that is not text gets the error for a malformed sequencer.
    header.to_str().unwrap_or_default().parse()
}

impl fmt::Debug for FenceLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FenceLayer").field("optional", &self.optional).finish_non_exhaustive()
    }
}

impl<S> Layer<S> for FenceLayer {
    type Service = Fenced<S>;

    fn layer(&self, inner: S) -> Fenced<S> {
        Fenced { inner, layer: self.clone() }
    }
}

impl<S, A, B> Service<Request<A>> for Fenced<S>
where
    S: Service<Request<A>, Response = Response<B>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
    A: Send + 'static,
    B: From<String> + Send + 'static,
{
    type Response = Response<B>;
    type Error = S::Error;
    type Future = Answer<B, S::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<A>) -> Self::Future {
        self.layer.call(&mut self.inner, request, Refusal::respond)
    }
}

impl<S> Layer<S> for GrpcFenceLayer {
    type Service = GrpcFenced<S>;

    fn layer(&self, inner: S) -> GrpcFenced<S> {
        GrpcFenced { inner, layer: self.0.clone() }
    }
}

impl<S, A, B> Service<Request<A>> for GrpcFenced<S>
where
    S: Service<Request<A>, Response = Response<B>> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Send,
    A: Send + 'static,
    B: Default + Send + 'static,
{
    type Response = Response<B>;
    type Error = S::Error;
    type Future = Answer<B, S::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<A>) -> Self::Future {
        self.layer.call(&mut self.inner, request, |refusal, _| refusal.grpc())
    }
}

impl FenceLayer {
    /// Runs the service inside the fence, or answers with the response that `refuse` builds.
    fn call<S, A, B>(
        &self,
        inner: &mut S,
        request: Request<A>,
        refuse: fn(&Refusal, bool) -> Response<B>,
    ) -> Answer<B, S::Error>
    where
        S: Service<Request<A>, Response = Response<B>> + Clone + Send + 'static,
        S::Future: Send,
        S::Error: Send,
        A: Send + 'static,
        B: Send + 'static,
    {
        // Call the instance that was polled ready, not its clone.
        let clone = inner.clone();
        let mut inner = std::mem::replace(inner, clone);
        let (who, fence, grace) = (self.who(&request), self.fence.clone(), self.grace);
        let content_type = request.headers().get(CONTENT_TYPE);
        let is_grpc = content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc"));
        Box::pin(async move {
            let handled = match who {
                Ok(Some(who)) => handler::run(fence, who, grace, inner, request).await,
                Ok(None) => Ok(inner.call(request).await),
                Err(refusal) => Err(refusal),
            };
            handled.unwrap_or_else(|refusal| Ok(refuse(&refusal, is_grpc)))
        })
    }
}
