//! `leasehold leader`: prints the leader of an election.

use std::ops::ControlFlow;
use std::time::Duration;

use leasehold::{Election, Leader, Name, Token};

use crate::engine::{LEAVE_PATIENCE, Source, connect_for, leave, runtime};
use crate::exit::{End, Failure};
use crate::outage::{Outages, reach};
use crate::output::{field, json_line, line, note, stdout_ready};
use crate::signals::{Blocked, Either};

/// The exit code if there is no leader. `systemctl status` uses it for a service that is not running.
const NO_LEADER: u8 = 3;

/// Print the leader of an election
///
/// Prints one line with three fields, separated by tabs: the leader's address, its term (the fencing token with which it
/// leads), and its owner label, which is usually `host:pid`.
#[derive(Debug, clap::Args)]
#[command(after_help = include_str!("help/leader.txt"))]
pub(crate) struct LeaderArgs {
    /// Name of the election
    pub(crate) name: String,

    /// Print each new leader until interrupted; if the engine is unreachable, wait for it
    #[arg(short, long)]
    follow: bool,

    /// Print one JSON object per line; its fields `address`, `term` and `owner` are null while there is no leader
    #[arg(long)]
    json: bool,
}

#[derive(serde::Serialize)]
struct Json<'a> {
    name: &'a str,
    address: Option<&'a str>,
    term: Option<Token>,
    owner: Option<&'a str>,
}

/// Prints the leader once, or at each change.
pub(crate) fn leader(source: &Source, args: &LeaderArgs) -> Result<End, Failure> {
    let name = Name::new(&args.name)?;
    if args.follow {
        return follow(source, &name, args);
    }
    let leader = runtime()?.block_on(async {
        let (client, _) = connect_for(source, &name).await?;
        Ok::<_, Failure>(client.election(&args.name)?.leader().await?)
    })?;
    print(leader.as_ref(), args).map(drop)?;
    Ok(End::Code(if leader.is_some() { 0 } else { NO_LEADER }))
}

/// Prints the leader at each change. A follower has a claim in the engine, so it handles signals in order to withdraw that
/// claim.
fn follow(source: &Source, name: &Name, args: &LeaderArgs) -> Result<End, Failure> {
    let blocked = Blocked::new().map_err(Failure::internal("signals"))?;
    let runtime = runtime()?;
    let end = runtime.block_on(async {
        let signals = blocked.listen().map_err(Failure::internal("signals"))?;
        let (client, ..) = match signals
            .or(reach(source, name, Duration::MAX))
            .await
            .map_err(Failure::internal("signals"))?
        {
            Either::Done(connected) => connected?,
            Either::Interrupted(signal) => return Ok(End::Signal(signal)),
        };
        let election = client.election(&args.name)?.keep_trying();
        let printed = signals.or(print_changes(election, args)).await;
        leave(&client, &signals, LEAVE_PATIENCE).await;
        match printed.map_err(Failure::internal("signals"))? {
            Either::Done(printed) => printed.map(|()| End::Code(0)),
            Either::Interrupted(signal) => Ok(End::Signal(signal)),
        }
    });
    // A DNS lookup may still be running, and cannot be cancelled.
    runtime.shutdown_background();
    end
}

/// Prints the leader at each change, until stdout is closed or an error occurs.
async fn print_changes(election: Election, args: &LeaderArgs) -> Result<(), Failure> {
    let (mut roles, mut outages, mut printed) = (election.follow(), Outages::default(), None);
    while let Some(role) = roles.next().await {
        let leader = role?.leader();
        outages.report(roles.outage());
        if roles.outage().is_none() && printed.as_ref() != Some(&leader) {
            stdout_ready().await;
            if print(leader.as_ref(), args)?.is_break() {
                break;
            }
            printed = Some(leader);
        }
    }
    Ok(())
}

fn print(leader: Option<&Leader>, args: &LeaderArgs) -> Result<ControlFlow<()>, Failure> {
    if args.json {
        let json = Json {
            name: &args.name,
            address: leader.map(|leader| &*leader.address),
            term: leader.map(|leader| leader.token),
            owner: leader.map(|leader| &*leader.owner),
        };
        return json_line(&json);
    }
    let Some(Leader { address, token, owner, .. }) = leader else {
        note(format_args!("`{}` has no leader", args.name));
        return Ok(ControlFlow::Continue(()));
    };
    line(format_args!("{}\t{token}\t{}", field(address), field(owner)))
}
