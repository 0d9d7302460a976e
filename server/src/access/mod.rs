//! Finds the *principal* of a request: the authenticated caller. [`principal`] checks a principal's rights, and [`local`]
//! protects a service that has no bearer tokens.

mod local;
mod principal;

use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use hashbrown::HashMap;
use leasehold::Result;
use leasehold::remote::wire::{Code, Problem};

use crate::config::Config;
use crate::config::files::{Reloaded, Source};
use crate::tokens::{format, secret};

pub(crate) use principal::Principal;

/// The principals, keyed by the hashes of their bearer tokens. The lookup need not take constant time: its timing can reveal only
/// a hash, and a caller cannot authenticate with a hash.
type Principals = HashMap<String, Arc<Principal>>;

pub(crate) enum Access {
    /// There is no tokens file, so every program on this machine is treated as this one principal.
    Local(Arc<Principal>),
    Tokens(Reloaded<Principals>),
}

impl Access {
    pub(crate) fn new(config: &Config) -> Result<Self> {
        Ok(match &config.tokens {
            Some(path) => Self::Tokens(Reloaded::load(vec![format::source(path)], principals)?),
            None => Self::Local(Arc::new(Principal::anonymous())),
        })
    }

    pub(crate) fn authenticate(&self, request: &Parts) -> Result<Arc<Principal>, Problem> {
        match self {
            Self::Local(anonymous) => local::check(&request.headers).map(|()| Arc::clone(anonymous)),
            Self::Tokens(principals) => {
                let token = bearer_token(&request.headers)?;
                principals.get().get(&secret::hash(token)).cloned().ok_or_else(|| unknown(token))
            }
        }
    }
}

fn principals(sources: &[Source], contents: &[String]) -> Result<Principals> {
    let records = format::parse(&contents[0]).map_err(|why| sources[0].unusable(&why))?;
    Ok(records.into_iter().map(|record| (record.sha256, Arc::new(record.grant.into()))).collect())
}

fn bearer_token(headers: &HeaderMap) -> Result<&str, Problem> {
    let mut values = headers.get_all(header::AUTHORIZATION).iter();
    let why = match (values.next(), values.next()) {
        (None, _) => "the request has no bearer token",
        (Some(value), None) => match value.to_str().ok().and_then(|value| value.split_once(' ')) {
            Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => return Ok(token.trim()),
            _ => "the `Authorization` header has no bearer token",
        },
        (Some(_), Some(_)) => "the request has several `Authorization` headers",
    };
    let detail =
        format!("{why}; send `Authorization: Bearer TOKEN`, with a token from `leasehold token create`");
    Err(Problem::new(Code::Unauthenticated, detail))
}

fn unknown(token: &str) -> Problem {
    let why = if token.starts_with(secret::PREFIX) {
        "is unknown or revoked".into()
    } else {
        format!("does not start with `{}`", secret::PREFIX)
    };
    let detail =
        format!("the bearer token {why}; use one that `leasehold token create` printed for this service");
    Problem::new(Code::Unauthenticated, detail)
}
