//! Looks for leasehold's claims under another chroot, in a bounded breadth-first walk of the tree.

use futures_util::future::join_all;
use leasehold_core::examine::{Finding, Severity};
use zookeeper_client::{Client, Error as Cause};

use crate::schema::keys::{JOB, Keys};
use crate::schema::node;
use crate::schema::record::Record;

const CHECK: &str = "lock-space";
/// The most nodes that the walk visits. It also skips the children of a node that has more than this many.
const NODES_MAX: usize = 500;

enum Visit {
    /// The node is a claim that a leasehold client created.
    Claim,
    Children(Vec<String>),
    /// The node has too many children to list.
    Skipped,
}

pub(crate) async fn check(client: &Client, keys: &Keys) -> Finding {
    let (mut level, mut left, mut complete, mut unread) = (vec!["/".to_owned()], NODES_MAX, true, None);
    while !level.is_empty() {
        complete &= level.len() <= left;
        level.truncate(left);
        left -= level.len();
        let visits = join_all(level.iter().map(|path| visit(client, path, keys))).await;
        for (path, visit) in std::mem::take(&mut level).into_iter().zip(visits) {
            match visit {
                Ok(Visit::Claim) => return other_chroot(&path, keys.top()),
                Ok(Visit::Children(children)) => {
                    let children = children.iter().filter(|child| !child.starts_with(JOB));
                    let paths = children.map(|child| format!("{}/{child}", path.trim_end_matches('/')));
                    level.extend(paths.filter(|path| path != "/zookeeper" && !is_own_claim(keys, path)));
                }
                Ok(Visit::Skipped) => complete = false,
                Err(Cause::NoNode) => {}
                Err(cause) => unread = unread.or(Some((path, cause))),
            }
        }
    }
    if let Some((path, cause)) = unread {
        let message = format!("cannot check `{path}` for locks under another chroot ({cause})");
        return Finding::new(
            CHECK,
            Severity::Unknown,
            message,
            "check once as a user with the read permission there",
        );
    }
    let scope = if complete { String::new() } else { format!(" in a sample of {} nodes", NODES_MAX - left) };
    Finding::fine(CHECK, format!("no lock is in use outside `{}`{scope}", keys.top()))
}

fn is_own_claim(keys: &Keys, path: &str) -> bool {
    keys.split(path).is_some_and(|(_, child)| !child.contains('/')) && node::id_of(path).is_some()
}

async fn visit(client: &Client, path: &str, keys: &Keys) -> Result<Visit, Cause> {
    // Check the data too, because Curator names its nodes as leasehold does.
    if node::id_of(path).is_some() && Record::read(&client.get_data(path).await?.0).is_some() {
        return Ok(Visit::Claim);
    }
    Ok(match client.check_stat(path).await?.map_or(0, |stat| stat.num_children.unsigned_abs() as usize) {
        0 => Visit::Children(Vec::new()),
        // Always list this client's chroot. Job records can push it over the limit, and if it is the root, skipping it
        // would skip the whole tree.
        count if count <= NODES_MAX || path == keys.top() => {
            Visit::Children(client.list_children(path).await?)
        }
        _ => Visit::Skipped,
    })
}

fn other_chroot(claim: &str, own: &str) -> Finding {
    let chroot = claim.rsplitn(3, '/').nth(2).filter(|chroot| !chroot.is_empty()).unwrap_or("/");
    let message = format!("other clients lock under `{chroot}` instead of `{own}`, and do not exclude these");
    Finding::new(
        CHECK,
        Severity::Warning,
        message,
        "if they protect the same resources, give all clients the same chroot",
    )
}
