//! Request bodies that stop waiting for a client that has lost its lock.

use std::any::Any;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum_core::BoxError;
use http_body::{Body, Frame, SizeHint};

type Interrupt = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Makes `body` fail instead of waiting for data once `interrupt` has resolved. Returns whether its type allows that.
///
/// The layer is generic over the body and must pass on the same type, so only a type-erased body can be wrapped.
pub(super) fn make_interruptible(
    body: &mut dyn Any,
    interrupt: impl Future<Output = ()> + Send + 'static,
) -> bool {
    if let Some(body) = body.downcast_mut::<axum_core::body::Body>() {
        *body = axum_core::body::Body::new(Interruptible::new(std::mem::take(body), interrupt));
        return true;
    }
    #[cfg(feature = "tonic")]
    if let Some(body) = body.downcast_mut::<tonic::body::Body>() {
        *body = tonic::body::Body::new(Interruptible::new(std::mem::take(body), interrupt));
        return true;
    }
    false
}

struct Interruptible<B> {
    inner: B,
    /// The future that resolves when reads of the body must stop waiting; `None` once it has resolved.
    interrupt: Option<Interrupt>,
}

impl<B> Interruptible<B> {
    fn new(inner: B, interrupt: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { inner, interrupt: Some(Box::pin(interrupt)) }
    }
}

impl<B: Body<Error: Into<BoxError>> + Unpin> Body for Interruptible<B> {
    type Data = B::Data;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, BoxError>>> {
        let Self { inner, interrupt } = &mut *self;
        if let Some(pending) = interrupt {
            if let Poll::Ready(frame) = Pin::new(inner).poll_frame(cx) {
                return Poll::Ready(frame.map(|frame| frame.map_err(unwrap_axum)));
            }
            ready!(pending.as_mut().poll(cx));
            *interrupt = None;
        }
        let why =
            "the fence interrupted the request body: a later holder has arrived, or the request was dropped";
        Poll::Ready(Some(Err(io::Error::new(io::ErrorKind::ConnectionAborted, why).into())))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// Removes axum's wrapper from a body's error. axum wraps the error again afterwards, and it recognizes an exceeded length limit
/// only through a fixed number of wrappers.
fn unwrap_axum(error: impl Into<BoxError>) -> BoxError {
    error.into().downcast::<axum_core::Error>().map_or_else(|other| other, |wrapper| wrapper.into_inner())
}
