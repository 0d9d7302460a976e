//! DynamoDB's JSON protocol, over the AWS client.

use hyper::Request;
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderName};
use leasehold_aws::{Client, Fault};
use leasehold_core::kit::http::Response;
use leasehold_core::kit::retry::Attempts;
use leasehold_core::{Env, Result};
use serde_json::Value;

use crate::config::Config;
use crate::error;

const TARGET: HeaderName = HeaderName::from_static("x-amz-target");

/// The response to a request that may have a condition.
pub(crate) enum Reply {
    Done(Value),
    /// The condition was false. This has the current item, if the server returned it.
    ConditionFailed(Option<Value>),
}

#[derive(Debug)]
pub(crate) struct Http {
    pub(crate) client: Client,
    pub(crate) env: Env,
}

impl Http {
    pub(crate) fn new(config: &Config, env: Env) -> Result<Self> {
        Ok(Self { client: Client::with_logins(&config.aws(), &config.logins, env.clone())?, env })
    }

    /// Sends a request that has no condition.
    pub(crate) async fn send(&self, operation: &'static str, body: &Value) -> Result<Value> {
        match self.send_if(&Attempts::default(), operation, body).await? {
            Reply::Done(response) => Ok(response),
            Reply::ConditionFailed(_) => {
                Err(error::malformed("request", "it reports a failed condition, and the request had none"))
            }
        }
    }

    /// Sends a request that may have a condition. If the request was retried, the condition may have failed because an
    /// earlier attempt succeeded.
    pub(crate) async fn send_if(
        &self,
        attempts: &Attempts,
        operation: &'static str,
        body: &Value,
    ) -> Result<Reply> {
        let request = Request::post(&self.client.endpoint().url)
            .header(CONTENT_TYPE, "application/x-amz-json-1.0")
            .header(TARGET, format!("DynamoDB_20120810.{operation}"));
        let body = Bytes::from(body.to_string());
        self.client
            .send(operation, attempts, request, body, |response| self.decode(operation, response))
            .await
    }

    fn decode(&self, operation: &'static str, response: &Response) -> Result<Reply, Fault> {
        let (status, mut body) =
            (response.head.status, serde_json::from_slice(&response.body).unwrap_or(Value::Null));
        // For these operations, an empty object means that the lock is free or that the write was applied. A proxy could
        // send the same body, so require DynamoDB's headers too.
        let may_be_empty = matches!(operation, "GetItem" | "UpdateItem");
        if status.is_success() && body.is_object() && (!may_be_empty || has_dynamodb_headers(response)) {
            Ok(Reply::Done(body))
        } else if error::code(&body) == "ConditionalCheckFailedException" {
            Ok(Reply::ConditionFailed(Some(body["Item"].take()).filter(Value::is_object)))
        } else {
            Err(error::refused(operation, response, &body, &self.client.endpoint().region))
        }
    }
}

fn has_dynamodb_headers(response: &Response) -> bool {
    let headers = &response.head.headers;
    let has_type = headers
        .get(CONTENT_TYPE)
        .is_some_and(|value| value.as_bytes().starts_with(b"application/x-amz-json"));
    has_type || headers.contains_key("x-amz-crc32")
}
