//! HTTP and gRPC: a server layer that refuses stale requests, and a client layer that adds the token.
//!
//! ```
//! # #[cfg(feature = "tower")]
//! # fn example<S>(router: S) {
//! use leasehold_fence::tower::FenceLayer;
//! use tower_layer::Layer;
//!
//! // With axum: `Router::new().route(...).layer(FenceLayer::new(...))`.
//! let service = FenceLayer::new(leasehold_fence::Memory::new()).lock("inventory/42").layer(router);
//! # }
//! ```
//! A request carries its [`Sequencer`](crate::Sequencer) in the header `Fencing-Token: exclusive:34:inventory/42`. The layer
//! answers 409 if the token is stale, 428 if the header is missing, and 400 if it is malformed or names another lock, each as
//! `application/problem+json`. gRPC requests get `ABORTED` (the caller must lock, read and write again), `FAILED_PRECONDITION`
//! and `INVALID_ARGUMENT` respectively. The status of a stale request has `fencing-token-seen` in its metadata.
//!
//! With tonic, use [`FenceLayer::grpc`] on the server. It cannot be an interceptor, because interceptors cannot wait
//! and do not see the response. On the client, [`AddTokenLayer`] is a layer, and with the feature `tonic` also an
//! interceptor:
//! ```
//! # #[cfg(feature = "tonic")]
//! # fn example(guard: &leasehold_core::Guard) -> impl tonic::service::Interceptor + use<> {
//! use leasehold_fence::tower::{AddTokenLayer, FenceLayer};
//!
//! // The server: `Server::builder().layer(fence).add_service(...)`.
//! let fence = FenceLayer::new(leasehold_fence::Memory::new()).lock("inventory/42").grpc();
//! // The client: `StockClient::with_interceptor(channel, add)`.
//! let add = AddTokenLayer::new(guard);
//! # drop(fence);
//! # add
//! # }
//! ```
//!
//! A request stays inside the fence until its response begins, so no later holder's request can come between its check
//! and its effect. Work after that, in a streamed body or a spawned task, is not fenced.
//!
//! # Disconnects
//! If the client disconnects, or an outer layer times out, the handler runs on in a tokio task and stays inside the fence,
//! because an effect that it has started may still be in flight. A handler that never returns therefore blocks its lock:
//! give its own operations timeouts, or set [`FenceLayer::grace`]. Outside a tokio runtime the handler is dropped with the request.
//!
//! # Stalled requests
//! A client that stalls in the middle of its request body does not block later holders. What happens to its request when a later
//! holder arrives depends on the type of the body:
//! * axum's `Body`, and tonic's with the feature `tonic`: a read that would wait fails, so the handler returns. By default the
//!   handler is never cancelled.
//! * Any other type, such as hyper's `Incoming`: the layer cannot tell a stalled body from a slow effect, and cancels the
//!   handler after a [grace period](FenceLayer::grace) of 5 s. To avoid that, convert the body to axum's before this layer.
//!
//! The interrupted request is answered as a stale one, and so are the earlier holder's requests that wait to enter.
//! The interrupted handler may have acted on the part of the body that it had read.
//!
//! # Cost
//! One header parse, a few map lookups and a few allocations. Requests under one lock run one at a time, except that
//! readers run concurrently.
//!
//! # What the fence cannot detect
//! Like [`Memory`](crate::Memory), it does not see requests to other replicas of the service, or from before a restart.
//! If the data outlives the service, the handler must also enter its storage's fence, with the
//! [`Sequencer`](crate::Sequencer) from the request's extensions.

mod add;
mod body;
mod fence;
mod handler;
mod refusal;

pub use add::{AddToken, AddTokenLayer};
pub use fence::{FenceLayer, Fenced, GrpcFenceLayer, GrpcFenced, HEADER};
