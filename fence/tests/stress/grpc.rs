//! A value behind a gRPC service, called by processes of their own.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use leasehold_fence::tower::{AddTokenLayer, FenceLayer};
use leasehold_fence::{Memory, Sequencer};
use tonic::body::Body;
use tonic::client::{Grpc, GrpcService};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::{self, Bytes, StdError};
use tonic::server::{self, NamedService, UnaryService};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Server};
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::Service;

use crate::order::{LOCK, Order, Reply, Value};
use crate::service::serve;
use crate::{Answer, Check, Failure, Open, Storage, Target};

const PATH: &str = "/stress.Kept/Access";

/// What `tonic-build` would make of a service with one method from text to text: a value is written, and nothing reads.
#[derive(Clone, Default)]
struct Kept(Arc<Mutex<Value>>);

pub(crate) struct Remote {
    channel: Channel,
    check: Check,
}

pub(crate) fn target() -> Result<Target, Failure> {
    let fence = FenceLayer::new(Memory::new()).lock(LOCK).optional().grpc();
    let (url, keeps) = serve(async |listener| {
        let serving = Server::builder().layer(fence).add_service(Kept::default());
        serving.serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true))).await.unwrap();
    })?;
    Ok(Target {
        name: "gRPC",
        writes: 3_000,
        open: Open::Processes("grpc", url),
        engine: None,
        readers: true,
        _keeps: Box::new(keeps),
    })
}

impl NamedService for Kept {
    const NAME: &'static str = "stress.Kept";
}

impl Service<codegen::http::Request<Body>> for Kept {
    type Response = codegen::http::Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: codegen::http::Request<Body>) -> Self::Future {
        let this = self.clone();
        Box::pin(async move { Ok(server::Grpc::new(codec()).unary(this, request).await) })
    }
}

impl UnaryService<String> for Kept {
    type Response = String;
    type Future = Pin<Box<dyn Future<Output = Result<Response<String>, Status>> + Send>>;

    fn call(&mut self, request: Request<String>) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            // Somebody else's turn, if it can be.
            tokio::task::yield_now().await;
            let mut value = this.0.lock().unwrap();
            let text = request.into_inner();
            if !text.is_empty() {
                *value = text.parse().unwrap();
            }
            Ok(Response::new(value.to_string()))
        })
    }
}

fn codec() -> ProstCodec<String, String> {
    ProstCodec::default()
}

impl Remote {
    pub(crate) async fn open(place: &str, check: Check) -> Result<Self, Failure> {
        let channel = Channel::from_shared(place.to_owned())?.tcp_nodelay(true).connect().await?;
        Ok(Self { channel, check })
    }

    async fn call(&self, who: Option<&Sequencer>, text: String) -> Result<String, Status> {
        match who {
            Some(who) => {
                call(InterceptedService::new(self.channel.clone(), AddTokenLayer::new(who)), text).await
            }
            None => call(self.channel.clone(), text).await,
        }
    }
}

/// As a generated client does.
async fn call<S>(channel: S, text: String) -> Result<String, Status>
where
    S: GrpcService<Body, Error: Into<StdError>>,
    S::ResponseBody: codegen::Body<Data = Bytes, Error: Into<StdError> + Send> + Send + 'static,
{
    let mut client = Grpc::new(channel);
    client.ready().await.map_err(|error| Status::unknown(error.into().to_string()))?;
    let answer = client.unary(Request::new(text), PathAndQuery::from_static(PATH), codec()).await?;
    Ok(answer.into_inner())
}

impl Storage for Remote {
    fn obey(&mut self, order: Order) -> Answer<'_> {
        Box::pin(async move {
            let (who, to_write) = order.under(self.check);
            let text = to_write.map(|value| value.to_string()).unwrap_or_default();
            match (self.call(who, text).await, to_write) {
                (Err(refused), _) if refused.code() == Code::Aborted => Ok(Reply::Stale),
                (Err(error), _) => Err(error.into()),
                (Ok(_), Some(_)) => Ok(Reply::Done),
                (Ok(text), None) => Ok(Reply::Value(text.parse()?)),
            }
        })
    }
}
