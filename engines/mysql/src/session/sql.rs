//! Runs statements, writes SQL literals, and decodes rows.
//!
//! No request may begin with a query, because proxies send such a request to a replica. Queries therefore go through [`read`].

use std::time::Duration;

use mysql_async::prelude::{FromValue, Protocol, Queryable};
use mysql_async::{DriverError, Error, QueryResult, Row, TextProtocol};

use crate::error;
use crate::session::Connection;

/// The session's setting between transactions, with which single statements do not wait for row locks. It must be raised
/// before a procedure is called, because `SKIP LOCKED` fails in MariaDB 10.11 if the timeout is zero.
pub(crate) const NO_ROW_WAIT: &str = "SET SESSION innodb_lock_wait_timeout = /*M!100300 0 * */ 1"; // MySQL's minimum is 1

pub(crate) fn missing_result() -> Error {
    Error::Other("the response lacks a result".into())
}

/// Refuses a request with this many bytes if the server would close the connection without reading it.
pub(crate) fn check_size(conn: &Connection, bytes: usize) -> Result<(), Error> {
    const HEADER_MAX: usize = 64;
    if bytes + HEADER_MAX > conn.packet_max { Err(DriverError::PacketTooLarge.into()) } else { Ok(()) }
}

/// Sends statements, of which the first is not a query.
pub(crate) async fn send(
    conn: &mut Connection,
    sql: String,
) -> Result<QueryResult<'_, 'static, TextProtocol>, Error> {
    check_size(conn, sql.len())?;
    conn.conn.query_iter(sql).await
}

/// Runs statements, of which the first is not a query, and returns the rows of all of them.
pub(crate) async fn rows(conn: &mut Connection, sql: String) -> Result<Vec<Row>, Error> {
    collect(send(conn, sql).await?).await
}

/// Runs the session check and then the statements, in one request, and returns their rows. The check keeps a proxy from taking the
/// request for a read, and fails if another session gets the request anyway.
pub(crate) async fn read(conn: &mut Connection, statements: &str) -> Result<Vec<Row>, Error> {
    let sql = format!("SET @leasehold_checked = {}; {statements}", conn.session_check);
    rows(conn, sql).await
}

/// The rows of all result sets.
pub(crate) async fn collect(mut results: QueryResult<'_, 'static, impl Protocol>) -> Result<Vec<Row>, Error> {
    let mut rows = Vec::new();
    while !results.is_empty() {
        rows.extend(results.collect::<Row>().await?);
    }
    // The driver reports a failed statement only from this call. In the loop above, a failure looks like the end of the
    // results.
    results.drop_result().await?;
    Ok(rows)
}

/// Runs statements, and returns the rows of each of the first `N` queries. The remaining statements have a separate
/// `Result`, so that the caller still gets those rows if the server refuses a later statement.
pub(crate) async fn result_sets<const N: usize>(
    conn: &mut Connection,
    sql: String,
) -> Result<([Vec<Row>; N], Result<Vec<Row>, Error>), Error> {
    let (mut results, mut sets) = (send(conn, sql).await?, Vec::new());
    while sets.len() < N && !results.is_empty() {
        let is_query = !results.columns_ref().is_empty();
        sets.extend(is_query.then_some(results.collect().await?));
    }
    match (collect(results).await, sets.try_into()) {
        (Err(e), _) if error::is_connection_broken(&e) => Err(e),
        (rest, Ok(sets)) => Ok((sets, rest)),
        (rest, Err(_)) => Err(rest.err().unwrap_or_else(missing_result)),
    }
}

/// The first column of each row.
pub(crate) fn first_column<T: FromValue>(rows: &[Row]) -> Result<Vec<T>, Error> {
    rows.iter().map(|row| get(row, 0)).collect()
}

/// Like [`read`], but returns `None` if the server or a proxy refuses the statement.
pub(crate) async fn if_permitted(conn: &mut Connection, statement: &str) -> Result<Option<Vec<Row>>, Error> {
    match read(conn, statement).await {
        Err(e) if !error::is_connection_broken(&e) => Ok(None),
        answer => answer.map(Some),
    }
}

/// The last row of a [`read`].
pub(crate) async fn one_row(conn: &mut Connection, query: &str) -> Result<Row, Error> {
    read(conn, query).await?.pop().ok_or_else(missing_result)
}

/// The digits of a hexadecimal literal.
pub(crate) fn hex(text: impl AsRef<[u8]>) -> String {
    let text = text.as_ref();
    let mut digits = String::with_capacity(2 * text.len());
    for byte in text {
        for digit in [byte >> 4, byte & 15] {
            digits.push(char::from_digit(digit.into(), 16).expect("four bits"));
        }
    }
    digits
}

/// A column of a row.
pub(crate) fn get<T: FromValue>(row: &Row, column: usize) -> Result<T, Error> {
    match row.get_opt(column) {
        Some(Ok(value)) => Ok(value),
        _ => Err(Error::Other(format!("column {column} of the response cannot be read").into())),
    }
}

pub(crate) fn micros(span: Duration) -> i64 {
    i64::try_from(span.as_micros()).unwrap_or(i64::MAX)
}

/// Converts microseconds into a duration. A missing or negative value becomes zero.
pub(crate) fn span(micros: Option<i64>) -> Duration {
    Duration::from_micros(micros.unwrap_or_default().max(0).unsigned_abs())
}
