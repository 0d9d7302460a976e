//! libpq's service file, `~/.pg_service.conf`: sections of `keyword=value` lines.

use std::io;
use std::path::PathBuf;

use leasehold_core::Result;
use leasehold_core::text::{self, HAS_INVALID, INVALID};
use leasehold_core::url::EngineUrl;

use crate::error::bad_url;
use crate::system::{CONFIG_DIRECTORY, home_file};

/// The parameters of a service, from the first file that defines it.
pub(super) fn read(url: &EngineUrl, service: &str) -> Result<Vec<(String, String)>> {
    let own = url.variable("PGSERVICEFILE").map(PathBuf::from).or_else(|| home_file(url, ".pg_service.conf"));
    let system = url.variable("PGSYSCONFDIR").or(CONFIG_DIRECTORY.map(String::from));
    let system = system.map(|directory| PathBuf::from(directory).join("pg_service.conf"));
    let files: Vec<PathBuf> = own.into_iter().chain(system).collect();
    for file in &files {
        let unusable =
            |why: String| bad_url(format!("cannot use the service file `{}`: {why}", file.display()));
        let contents = match url.read_secret_bytes(file).and_then(|bytes| text::decode_lossy(&bytes)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            contents => contents.map_err(|e| unusable(e.to_string()))?,
        };
        let mut lines = contents.lines().map(str::trim).zip(1..);
        let header = format!("[{service}]");
        if !lines.any(|(line, _)| line.starts_with(&header)) {
            continue;
        }
        return lines
            .take_while(|(line, _)| !line.starts_with('['))
            .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
            .map(|(line, number)| match line.split_once('=') {
                _ if line.contains(INVALID) => Err(unusable(format!("line {number} {HAS_INVALID}"))),
                Some((keyword, value)) => Ok((keyword.trim_end().to_owned(), value.to_owned())),
                None => Err(unusable(format!("line {number} is not `keyword=value`"))),
            })
            .collect();
    }
    let files: Vec<String> = files.iter().map(|file| format!("`{}`", file.display())).collect();
    Err(bad_url(format!(
        "the service `{service}` is not defined in {}; add it, or name its file in `PGSERVICEFILE`",
        files.join(" or ")
    )))
}
