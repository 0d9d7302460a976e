//! Runs statements on a bare connection, writes SQL literals, and decodes rows.

use std::time::Duration;

use mysql_async::prelude::{FromValue, Protocol, Queryable};
use mysql_async::{Conn, Error, QueryResult, Row};

use crate::error;

/// The session's setting between transactions, with which single statements do not wait for row locks. It must be raised
/// before a procedure is called, because `SKIP LOCKED` fails in MariaDB 10.11 if the timeout is zero.
pub(crate) const NO_ROW_WAIT: &str = "SET SESSION innodb_lock_wait_timeout = /*M!100300 0 * */ 1"; // MySQL's minimum is 1

pub(crate) fn missing_result() -> Error {
    Error::Other("the response lacks the result of a call".into())
}

/// Runs statements, and returns the rows of all of them.
pub(crate) async fn rows(conn: &mut Conn, sql: String) -> Result<Vec<Row>, Error> {
    collect(conn.query_iter(sql).await?).await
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
    conn: &mut Conn,
    sql: String,
) -> Result<([Vec<Row>; N], Result<Vec<Row>, Error>), Error> {
    let (mut results, mut sets) = (conn.query_iter(sql).await?, Vec::new());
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

/// The rows of a statement, or `None` if the server or a proxy refuses it.
pub(crate) async fn if_permitted(conn: &mut Conn, statement: String) -> Result<Option<Vec<Row>>, Error> {
    match rows(conn, statement).await {
        Err(e) if !error::is_connection_broken(&e) => Ok(None),
        answer => answer.map(Some),
    }
}

pub(super) async fn one_row(conn: &mut Conn, query: &str) -> Result<Row, Error> {
    conn.query_first(query).await?.ok_or_else(|| Error::Other("it did not answer".into()))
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
