//! What all records of a job have in common: they are JSON objects with a version, and may have fields of later releases.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::RECORD_BYTES_MAX;
use crate::error::{Error, ErrorKind, Result};
use crate::name::Name;

pub(super) const VERSION: u32 = 1;

/// The fields of a stored object that this release does not know. They are written back, and take no part in comparisons.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Unknown(serde_json::Map<String, serde_json::Value>);

impl PartialEq for Unknown {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Unknown {}

pub(super) fn decode<T: DeserializeOwned>(name: &Name, record: &str) -> Result<T> {
    #[derive(Deserialize)]
    struct Versioned {
        version: u32,
    }
    let corrupt = |cause: serde_json::Error| {
        let message = "the job's record is damaged; restore it from a backup, or remove it with `leasehold history --forget`";
        Error::new(ErrorKind::Corrupt, "job", message).with("job", name).with_source(cause)
    };
    let Versioned { version } = serde_json::from_str(record).map_err(corrupt)?;
    if version != VERSION {
        let message = format!(
            "the job's record has format {version}, and this release reads {VERSION}; upgrade leasehold"
        );
        return Err(Error::new(ErrorKind::Unsupported, "job", message).with("job", name));
    }
    serde_json::from_str(record).map_err(corrupt)
}

/// The text of a record. While that is too long, the record loses its unknown fields, in the order of `unknown`.
pub(super) fn encode<T: Serialize>(mut record: T, unknown: fn(&mut T) -> Vec<&mut Unknown>) -> String {
    loop {
        let text = serde_json::to_string(&record).expect("every key is a string");
        if text.len() <= RECORD_BYTES_MAX {
            return text;
        }
        let Some(first) = unknown(&mut record).into_iter().find(|fields| !fields.0.is_empty()) else {
            return text;
        };
        first.0.clear();
    }
}
