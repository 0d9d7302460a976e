//! Reads a `leasehold.toml`.
//!
//! - `engines`, `secret`, `routes`, `placement`, `rules`: each reads one part of the file.
//! - `context`: the inputs that those parts share.
//! - `field`: typed access to the file's values.
//! - `problem`: collects the errors and warnings, with their positions.
//! - `text`: reads the file, and parses it as TOML.

mod context;
mod engines;
mod field;
mod placement;
mod problem;
mod routes;
mod rules;
mod secret;
#[cfg(test)]
mod tests;
mod text;

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use leasehold_core::text::FILE_BYTES_MAX;
use leasehold_core::{Error, ErrorKind, Pattern, Result, url};

use crate::config::Config;
use crate::support::host::Connector;
use context::{Context, Region};
use field::Field;
use problem::Report;

pub use problem::Problem;
pub use rules::guarantee_word;

const GROUPS_MAX: usize = 100;
const REGION: &str = "LEASEHOLD_REGION";

/// A valid configuration file, with the origins of its values.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ConfigFile {
    /// The engines and routes.
    pub config: Config,
    /// The line of each route's `pattern`, in the order of [`Config::routes`].
    pub route_lines: Vec<usize>,
    /// The line of `region`; `None` if there is none, or `LEASEHOLD_REGION` overrides it.
    pub region_line: Option<usize>,
    /// The environment variables that the file names for its secrets.
    pub secret_variables: Vec<String>,
    /// The route rules that an engine does not meet with default server settings. They do not stop a client from starting,
    /// because the server may be set up differently. The client checks them again when it first connects to the route.
    pub unmet: Vec<Problem>,
    /// Settings that are valid but probably unintended, such as a pattern that is written as a regular expression.
    pub warnings: Vec<Problem>,
}

impl Config {
    /// Reads a configuration file and the secrets that it names. `LEASEHOLD_REGION` overrides its `region`.
    ///
    /// [`ConfigFile::read`] also checks the file against its engines, and returns each problem separately.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] with one line for each problem: `FILE:LINE:COLUMN`, the cause and the remedy.
    pub fn load(path: impl AsRef<Path>) -> Result<Self> {
        let file = ConfigFile::read_with(path.as_ref(), None, &|name| std::env::var_os(name));
        file.map(|file| file.config).map_err(|problems| Problem::error(&problems))
    }
}

impl ConfigFile {
    /// Like [`Config::load`], and checks the URLs, TTLs and guarantees against the connector's engines. It connects to nothing.
    ///
    /// # Errors
    /// The problems in the order of their positions, at most 100. A syntax error hides all others.
    pub fn read(path: impl AsRef<Path>, connector: &dyn Connector) -> Result<Self, Vec<Problem>> {
        Self::read_with(path.as_ref(), Some(connector), &|name| std::env::var_os(name))
    }

    /// The path in `config:PATH` or `config://PATH`.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidInput`] if the URL has no path, or has options.
    pub fn path_from_url(url: url::EngineUrl) -> Result<PathBuf> {
        let path = url.rest().strip_prefix("//").unwrap_or(url.rest());
        let path = PathBuf::from(leasehold_core::system::drive_path(path).unwrap_or(path));
        if path.as_os_str().is_empty() {
            let message = "`config:` needs the path of a file; write `config:/etc/leasehold.toml`";
            return Err(Error::new(ErrorKind::InvalidInput, "engine URL", message));
        }
        url.finish().map(|_| path)
    }

    fn read_with(
        path: &Path,
        connector: Option<&dyn Connector>,
        variable: &dyn Fn(&str) -> Option<OsString>,
    ) -> Result<Self, Vec<Problem>> {
        let unreadable =
            |why| vec![Problem::new(path, None, format!("cannot read the configuration: {why}"))];
        let text = text::read(path, FILE_BYTES_MAX).map_err(unreadable)?;
        // Links are resolved, so that every path to one file leads to the same locks.
        let real = path.canonicalize().map_err(|error| unreadable(error.to_string()))?;
        let report = Report::new(path, &text);
        let document = text::parse(&text).map_err(|(at, why)| vec![report.problem(at, &why)])?;
        let context = Context { directory: real.parent().unwrap_or(&real), variable, connector };
        let mut file = Self::of_document(Field::root(&document, &report), &context);
        file.unmet = report.finish()?;
        file.warnings = report.warnings.take();
        Ok(file)
    }

    /// Reads the parsed document. The result is complete only if no problem was reported.
    fn of_document(root: Field<'_>, context: &Context<'_>) -> Self {
        root.table(&["region", "engines", "routes", "metrics"]);
        let (region, region_line) = region(root, context);
        let engines = engines::read(root, context);
        let (routes, route_lines) = routes::read(root, &engines, &region).into_iter().unzip();
        let mut config = Config { region: region.name(), engines: engines.urls, routes, ..Config::default() };
        config.credentials = engines.credentials;
        config.metric_groups = groups(root).unwrap_or_else(|| {
            config.routes.iter().take(GROUPS_MAX).map(|route| route.pattern.clone()).collect()
        });
        Self {
            config,
            route_lines,
            region_line,
            secret_variables: engines.variables,
            unmet: Vec::new(),
            warnings: Vec::new(),
        }
    }
}

/// The client's region, and its line if the file gives it.
fn region(root: Field<'_>, context: &Context<'_>) -> (Region, Option<usize>) {
    let written = root.get("region").map(|field| (field.identifier(), field.line()));
    let variable = (context.variable)(REGION).map(|value| value.to_string_lossy().trim().to_owned());
    match (variable, written) {
        // An empty variable was probably meant to override the file's region, so falling back to that region could be wrong.
        (Some(name), _) if name.is_empty() => {
            (Region::Missing("LEASEHOLD_REGION is empty; set it to this client's region, or unset it"), None)
        }
        (Some(name), _) => (Region::Named(name, REGION), None),
        (None, Some((Some(name), line))) => (Region::Named(name.to_owned(), "`region`"), Some(line)),
        (None, Some((None, _))) => (Region::Invalid, None),
        (None, None) => {
            let why = "this client has no region; write `region = \"NAME\"` on the first line, or set LEASEHOLD_REGION";
            (Region::Missing(why), None)
        }
    }
}

fn groups(root: Field<'_>) -> Option<Vec<Pattern>> {
    let groups = root.get("metrics")?.table(&["groups"])?.get("groups")?;
    Some(groups.list(GROUPS_MAX)?.into_iter().filter_map(Field::pattern).collect())
}
