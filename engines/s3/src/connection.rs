//! S3's REST protocol, over the AWS client.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, ETAG, IF_MATCH, IF_NONE_MATCH};
use hyper::http::HeaderValue;
use hyper::{HeaderMap, Request, StatusCode};
use leasehold_aws::{Client, Fault, Settings};
use leasehold_core::kit::http::Response;
use leasehold_core::kit::record::document::Kind;
use leasehold_core::kit::retry::Attempts;
use leasehold_core::{Env, Result};
use md5::{Digest, Md5};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::config::Config;
use crate::error::{self, Action, Call, Target};

/// The characters that AWS's signature requires to be percent-encoded, in a query and in a path.
const QUERY: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const PATH: &AsciiSet = &QUERY.remove(b'/');

/// The folder that has the documents of a kind.
pub(crate) fn folder(kind: Kind) -> &'static str {
    match kind {
        Kind::Lock => "locks",
        Kind::Job => "jobs",
        Kind::Setting => "meta",
    }
}

/// The version of an object.
pub(crate) type ETag = HeaderValue;

/// How a store expects an ETag in `If-Match`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ETagForm {
    Unchanged,
    /// Without the quotes, which some versions of Ceph return but do not accept, and without a proxy's `W/`.
    Bare,
}

impl ETagForm {
    pub(crate) fn of(self, etag: &ETag) -> ETag {
        let text = etag.to_str().ok().filter(|_| matches!(self, Self::Bare));
        // Never strip an ETag down to nothing, because the store could treat an empty `If-Match` as no condition.
        let bare =
            text.map(|text| text.trim_start_matches("W/").trim_matches('"')).filter(|bare| !bare.is_empty());
        bare.and_then(|bare| bare.parse().ok()).unwrap_or_else(|| etag.clone())
    }
}

/// The response to a read or a write of an object.
pub(crate) struct Object {
    pub(crate) etag: ETag,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

/// An object in a listing.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Listed {
    pub(crate) key: String,
    pub(crate) size: u64,
}

/// One page of a listing.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Listing {
    #[serde(default)]
    pub(crate) contents: Vec<Listed>,
    is_truncated: bool,
    next_continuation_token: Option<String>,
}

/// The objects under one prefix of a bucket. Paths are relative to that prefix.
#[derive(Debug)]
pub(crate) struct Bucket {
    pub(crate) client: Client,
    pub(crate) env: Env,
    pub(crate) name: String,
    /// The key prefix. It is empty or ends with `/`.
    pub(crate) prefix: String,
    url: String,
    write_headers: Vec<(&'static str, HeaderValue)>,
}

impl Bucket {
    pub(crate) fn new(config: &Config, env: Env) -> Result<Self> {
        let (endpoint, url) = config.locate()?;
        let settings = Settings { endpoint: Some(&endpoint.url), ..config.aws() };
        let client = Client::with_logins(&settings, &config.logins, env.clone())?;
        let prefix = if config.prefix.is_empty() { String::new() } else { format!("{}/", config.prefix) };
        Ok(Self {
            client,
            env,
            name: config.bucket.clone(),
            prefix,
            url,
            write_headers: config.write_headers.clone(),
        })
    }

    pub(crate) fn target(&self) -> Target<'_> {
        Target { name: &self.name, prefix: &self.prefix, region: &self.client.endpoint().region }
    }

    /// The `s3://` URL of a path, for messages.
    pub(crate) fn show(&self, path: &str) -> String {
        format!("s3://{}/{}{path}", self.name, self.prefix)
    }

    fn url_of(&self, path: &str) -> String {
        format!("{}{}{path}", self.url, utf8_percent_encode(&self.prefix, PATH))
    }

    /// Reads an object, if it exists.
    pub(crate) async fn get(&self, operation: &'static str, path: &str) -> Result<Option<Object>> {
        let call = Call { bucket: self.target(), operation, action: Action::Get };
        let decode = |response: &Response| match response.head.status {
            StatusCode::NOT_FOUND if error::code(response) == "NoSuchKey" => Ok(None),
            _ => object(call, response).map(Some),
        };
        let request = Request::get(self.url_of(path));
        self.client.send(operation, &Attempts::default(), request, Bytes::new(), decode).await
    }

    /// Replaces this version of an object, or creates the object if `version` is `None`. Returns `None` if the condition failed,
    /// perhaps because of an earlier attempt of the same write.
    pub(crate) async fn put(
        &self,
        operation: &'static str,
        attempts: &Attempts,
        path: &str,
        version: Option<&ETag>,
        text: String,
    ) -> Result<Option<Object>> {
        let call = Call { bucket: self.target(), operation, action: Action::Put };
        let decode = |response: &Response| match response.head.status {
            // A 409 means that another write was in flight.
            StatusCode::PRECONDITION_FAILED | StatusCode::CONFLICT => Ok(None),
            StatusCode::NOT_FOUND if version.is_some() && error::code(response) == "NoSuchKey" => Ok(None),
            _ => object(call, response).map(Some),
        };
        let request = Request::put(self.url_of(path)).header(CONTENT_TYPE, "application/json");
        // A bucket with Object Lock requires a checksum, and MD5 is the one that all stores support.
        let request = request.header("content-md5", STANDARD.encode(Md5::digest(&text)));
        let request =
            self.write_headers.iter().fold(request, |request, (name, value)| request.header(*name, value));
        let request = match version {
            Some(etag) => request.header(IF_MATCH, etag),
            None => request.header(IF_NONE_MATCH, "*"),
        };
        self.client.send(operation, attempts, request, text.into(), decode).await
    }

    /// One page of the objects directly in a folder.
    pub(crate) async fn page(
        &self,
        operation: &'static str,
        folder: &str,
        token: Option<&str>,
    ) -> Result<Listing> {
        let prefix = utf8_percent_encode(&self.prefix, QUERY);
        let mut query = format!("delimiter=%2F&list-type=2&prefix={prefix}{folder}%2F");
        if let Some(token) = token {
            query += &format!("&continuation-token={}", utf8_percent_encode(token, QUERY));
        }
        self.xml(operation, Action::List, &query).await
    }

    /// All objects directly in a folder.
    pub(crate) async fn list(&self, operation: &'static str, folder: &str) -> Result<Vec<Listed>> {
        let (mut objects, mut token) = (Vec::new(), None);
        loop {
            let page = self.page(operation, folder, token.as_deref()).await?;
            objects.extend(page.contents);
            token = match page.next_continuation_token {
                _ if !page.is_truncated => return Ok(objects),
                Some(next) if Some(&next) != token.as_ref() => Some(next),
                _ => return Err(error::foreign(operation, "a truncated listing does not continue")),
            };
        }
    }

    /// Reads a resource of the bucket itself.
    pub(crate) async fn xml<T: DeserializeOwned>(
        &self,
        operation: &'static str,
        action: Action,
        query: &str,
    ) -> Result<T> {
        let call = Call { bucket: self.target(), operation, action };
        let decode = |response: &Response| {
            let parsed =
                (response.head.status == StatusCode::OK).then(|| quick_xml::de::from_reader(&*response.body));
            parsed.and_then(Result::ok).ok_or_else(|| call.refused(response))
        };
        let request = Request::get(format!("{}?{query}", self.url));
        self.client.send(operation, &Attempts::default(), request, Bytes::new(), decode).await
    }
}

fn object(call: Call<'_>, response: &Response) -> Result<Object, Fault> {
    let Response { head, body, .. } = response;
    match head.headers.get(ETAG) {
        Some(etag) if head.status.is_success() => {
            Ok(Object { etag: etag.clone(), headers: head.headers.clone(), body: body.clone() })
        }
        _ => Err(call.refused(response)),
    }
}
