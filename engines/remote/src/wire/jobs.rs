//! Job records (`/v1/job`, `/v1/jobs`).

use serde::{Deserialize, Serialize};

/// A job's record.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobRecord {
    /// The job's name.
    pub name: String,
    /// The record, as the library wrote it. Null if there is none.
    pub record: Option<String>,
    /// If it was asked for: why the server can lose the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// A page of job records, in the order of their names.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobRecords {
    /// A page may be short or empty without being the last.
    pub jobs: Vec<JobRecord>,
    /// The `after` of the next page; null on the last page.
    pub next: Option<String>,
}

/// A compare-and-set of a job's record.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct JobSwap {
    /// The job's name.
    pub name: String,
    /// The record that was read; null if there was none.
    pub expected: Option<String>,
    /// The record to store; null removes it.
    pub new: Option<String>,
}

/// The result of a compare-and-set.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct JobSwapped {
    /// Whether the record was the expected one. If not, read it: an earlier copy of this request may have changed it.
    pub swapped: bool,
}
