//! One of three nodes leads. When it is killed, another takes over, and a follower learns the new leader's address.

use std::collections::BTreeMap;
use std::time::Duration;

use leasehold_examples::{Actor, Outcome, Stage, say, unique};

const NODES: [&str; 3] = ["10.0.0.1:7000", "10.0.0.2:7000", "10.0.0.3:7000"];
/// A dead leader is replaced after this long.
const TTL: Duration = Duration::from_secs(2);

#[tokio::main]
async fn main() -> Outcome {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [role, engine, name, address] = &arguments[..]
        && role == "node"
    {
        return node(engine, name, address).await;
    }
    let (stage, name) = (Stage::new()?, unique("scheduler"));
    let start = |address: &'static str| {
        Outcome::Ok((address, Actor::start(&["node", stage.engine(), &name, address])?))
    };
    let mut nodes = NODES.into_iter().map(start).collect::<Outcome<BTreeMap<_, _>>>()?;
    let mut roles = stage.locks().await?.election(&name)?.follow();
    while !nodes.is_empty()
        && let Some(role) = roles.next().await
    {
        if let Some(leader) = role?.leader()
            && let Some(node) = nodes.remove(&*leader.address)
        {
            // Its commands that are still in flight have a lower token than the next leader's.
            say(format_args!("{} leads, and is killed", leader.address));
            drop(node);
        }
    }
    Ok(())
}

async fn node(engine: &str, name: &str, address: &str) -> Outcome {
    let campaign = leasehold::connect(engine).await?.election(name)?.ttl(TTL).campaign(address)?;
    loop {
        let term = campaign.elected().await?;
        tokio::select! {
            () = term.ended() => {}
            // The leader's work goes here. It is cancelled when the term ends.
            () = std::future::pending() => {}
        }
    }
}
