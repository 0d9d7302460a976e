//! `leasehold prune`: deletes the Kubernetes Leases of unused locks.

use std::time::Duration;

use leasehold::Env;
use leasehold::kubernetes::{Config, Pruner};
use leasehold::url::EngineUrl;

use crate::duration::parse_long_duration;
use crate::engine::{Source, runtime};
use crate::exit::{End, Failure, USAGE};
use crate::output::{field, line, note, span};

/// Delete the Kubernetes Leases of locks that have long been free
///
/// On the Kubernetes engine, every lock name that was ever used leaves a Lease object behind. This command deletes the
/// unused ones, and prints the names of their locks. You can run it while clients are taking locks, and fencing tokens keep
/// rising afterwards.
///
/// It never deletes a Lease that has a holder or a waiter, that belongs to another program, or that stores a job's record
/// or leasehold's own settings. It needs the Kubernetes permissions `list` and `delete` on Leases. With a configuration
/// file, it prunes every Kubernetes engine in that file.
#[derive(Debug, clap::Args)]
pub(crate) struct PruneArgs {
    /// Prune only locks whose names start with this prefix
    #[arg(default_value = "", hide_default_value = true)]
    pub(crate) prefix: String,

    /// Prune only locks that have been unused for this long; the minimum is 10s
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = parse_long_duration)]
    older_than: Duration,

    /// Print the names of the locks that would be pruned, and delete nothing
    #[arg(long)]
    dry_run: bool,
}

pub(crate) fn prune(source: &Source, args: &PruneArgs) -> Result<End, Failure> {
    let configs = configs(source)?;
    let count = runtime()?.block_on(async {
        let mut count = 0;
        for config in configs {
            let pruner = Pruner::open(&config, Env::system()).await?;
            for lease in pruner.unused(args.older_than).await? {
                if lease.name.as_str().starts_with(&args.prefix)
                    && (args.dry_run || pruner.delete(&lease).await?)
                {
                    line(field(lease.name.as_str())).map(drop)?;
                    count += 1;
                }
            }
        }
        Ok::<u64, Failure>(count)
    })?;
    let verb = if args.dry_run { "would delete" } else { "deleted" };
    let leases = if count == 1 { "Lease" } else { "Leases" };
    note(format_args!(
        "{verb} {count} {leases} that had been free for {} (see `--older-than`)",
        span(args.older_than)
    ));
    Ok(End::Code(0))
}

/// The settings of the engine, or of each Kubernetes engine of a configuration.
fn configs(source: &Source) -> Result<Vec<Config>, Failure> {
    let urls = match source.config()? {
        Some(config) => config.engines.into_values().map(|url| url.0).collect(),
        None => vec![source.url().to_owned()],
    };
    let (mut configs, mut remedy) = (Vec::new(), "use `--engine kubernetes://NAMESPACE`");
    for url in urls {
        let url = EngineUrl::parse(&url)?;
        match leasehold::feature_of(url.scheme()) {
            Some("kubernetes") => configs.push(Config::from_url(url)?),
            Some("s3") => {
                remedy = "on S3, let a lifecycle rule expire `PREFIX/locks/` after two days or more"
            }
            Some("dynamodb") => remedy = "on DynamoDB, the URL option `forget` deletes unused items",
            Some("remote") => remedy = "run it with the engine URL that the lock service itself uses",
            _ => {}
        }
    }
    if configs.is_empty() {
        return Err(Failure::new(
            USAGE,
            format!("`prune` deletes only Kubernetes Leases, and this engine has none; {remedy}"),
        ));
    }
    Ok(configs)
}
