//! Writes locks as JSON, one claim at a time. A large lock takes up to six times its size as JSON, so it is never rendered whole.

use std::convert::Infallible;
use std::iter::once;

use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt, stream};
use leasehold::{ClaimId, ClaimView, Name, QueueView, ReservationView};
use serde::Serialize;

use super::view::wire_claim;
use crate::service::listing::Progress;
use crate::state::turns::Turn;

/// A response of this many bytes or more is sent in chunks of about this size.
const CHUNK_BYTES: usize = 32 * 1024;

/// Answers with a [`Lock`](leasehold::remote::wire::Lock). If `queue` is `None`, the response shows the lock as free.
/// `standby` is the holder that is only a standby of an election.
pub(crate) fn lock(
    name: &Name,
    queue: Option<QueueView>,
    standby: Option<ClaimId>,
    reservations: Vec<ReservationView>,
    turn: Option<Turn>,
) -> Response {
    let capacity = queue.as_ref().map(|queue| queue.capacity);
    let claims = queue.map(|queue| queue.claims).unwrap_or_default();
    respond(lock_pieces(name.clone(), capacity, claims, standby, reservations), turn)
}

/// Answers with [`Locks`](leasehold::remote::wire::Locks), and with the fields of `progress`.
pub(crate) fn locks(queues: Vec<QueueView>, next: Option<Name>, progress: Progress, turn: Turn) -> Response {
    let locks = queues
        .into_iter()
        .map(|queue| lock_pieces(queue.name, Some(queue.capacity), queue.claims, None, Vec::new()));
    let listing = progress.listing.map(|id| format!(r#","listing":{}"#, json(&id))).unwrap_or_default();
    let incomplete = if progress.incomplete { r#","incomplete":true"# } else { "" };
    let end = format!(r#","next":{}{listing}{incomplete}}}"#, json(&next));
    respond(once(r#"{"locks":"#.into()).chain(array(locks)).chain([end]), Some(turn))
}

fn lock_pieces(
    name: Name,
    capacity: Option<u32>,
    claims: Vec<ClaimView>,
    standby: Option<ClaimId>,
    reservations: Vec<ReservationView>,
) -> impl Iterator<Item = String> {
    let (holders, waiters): (Vec<_>, Vec<_>) = claims.into_iter().partition(ClaimView::is_held);
    let list = |claims: Vec<ClaimView>, reservations: Vec<ReservationView>| {
        let mut reservations = reservations.into_iter().peekable();
        array(claims.into_iter().map(move |claim| {
            let mut listed = wire_claim(&claim);
            listed.standby = standby == Some(claim.id);
            listed.reservation = reservations.next_if(|view| Some(view.token) == claim.token).map(Into::into);
            once(json(&listed))
        }))
    };
    once(format!(r#"{{"name":{},"capacity":{},"holders":"#, json(&name), json(&capacity)))
        .chain(list(holders, reservations))
        .chain([r#","waiters":"#.into()])
        .chain(list(waiters, Vec::new()))
        .chain(["}".into()])
}

fn array(items: impl Iterator<Item = impl Iterator<Item = String>>) -> impl Iterator<Item = String> {
    let items =
        items.enumerate().flat_map(|(index, item)| (index > 0).then(|| ",".into()).into_iter().chain(item));
    once("[".into()).chain(items).chain(["]".into()])
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("the wire types have only strings, numbers and lists")
}

/// Sends the pieces as one body, or in chunks if they are large. A chunked response keeps `turn`, the permit for the read, until
/// its last chunk, because the claims stay in memory until then.
fn respond(mut pieces: impl Iterator<Item = String> + Send + 'static, turn: Option<Turn>) -> Response {
    let first = next_chunk(&mut pieces);
    let body = if first.len() < CHUNK_BYTES {
        Body::from(first)
    } else {
        let rest = stream::unfold((pieces, turn), |(mut pieces, turn)| async move {
            // Yields between chunks, so that a client that reads fast cannot monopolize a worker thread that renewals need.
            tokio::task::yield_now().await;
            let chunk = next_chunk(&mut pieces);
            (!chunk.is_empty()).then_some((chunk, (pieces, turn)))
        });
        Body::from_stream(stream::iter([first]).chain(rest).map(Ok::<_, Infallible>))
    };
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}

fn next_chunk(pieces: &mut dyn Iterator<Item = String>) -> String {
    let mut chunk = String::new();
    while chunk.len() < CHUNK_BYTES
        && let Some(piece) = pieces.next()
    {
        chunk.push_str(&piece);
    }
    chunk
}
