//! Requests the pages of a listing, of locks or of job records.

use std::any::Any;
use std::sync::Arc;

use leasehold_core::{ListingHandle, Query, Result};
use serde::de::DeserializeOwned;

use crate::connection::call::{Call, encode, page_parameters};
use crate::connection::replica::ResponseBody;
use crate::service::Service;

const INCOMPLETE: &str =
    "the lock service's engine is moving keys between its servers; try again when that has ended";

#[derive(serde::Deserialize)]
struct Listed<T> {
    #[serde(flatten)]
    page: T,
    /// The id of the listing, which lets the service reuse its scan for the next page.
    listing: Option<String>,
    #[serde(default)]
    incomplete: bool,
}

impl<T: DeserializeOwned> ResponseBody for Listed<T> {}

impl Service {
    /// Reads a page from `route`, which must end in `?` or `&`. `handle` keeps the listing's id under `key`. Also returns why
    /// the listing is incomplete, if it is.
    pub(crate) async fn read_page<T: DeserializeOwned>(
        &self,
        operation: &'static str,
        route: &str,
        query: &Query,
        (handle, key): (&ListingHandle, &Arc<impl Any + Send + Sync>),
    ) -> Result<(T, Option<&'static str>)> {
        let id: Option<Arc<String>> = handle.recall(key);
        let listing = id.map(|id| format!("&listing={}", encode(&id))).unwrap_or_default();
        let call = Call::get(operation, format!("{route}{}{listing}", page_parameters(query)));
        let listed: Listed<T> = self.any.request(&call).await?;
        if let Some(id) = listed.listing {
            let bytes = id.len();
            handle.keep(key, id, bytes);
        }
        Ok((listed.page, listed.incomplete.then_some(INCOMPLETE)))
    }
}
