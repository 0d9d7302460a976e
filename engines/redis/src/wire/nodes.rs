//! The reply to `CLUSTER NODES`.

use std::time::Duration;

use crate::config::Address;

/// What one node knows of another, or of itself.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: String,
    pub(crate) address: Address,
    flags: String,
    /// The id of the master that it replicates.
    pub(crate) master: String,
    /// The time since it was last heard from.
    pub(crate) silence: Duration,
    /// Ranges such as `0-5460`, and slots that are moving, such as `[93->-ID]`.
    slots: Vec<String>,
}

impl Node {
    /// Parses the reply of a node whose clock shows `now`, counted from the Unix epoch.
    pub(crate) fn all(reply: &str, now: Duration) -> Vec<Self> {
        reply.lines().filter_map(|line| Self::parse(line, now)).collect()
    }

    fn parse(line: &str, now: Duration) -> Option<Self> {
        let words: Vec<&str> = line.split(' ').collect();
        let (&[id, endpoints, flags, master, _ping, pong, _epoch, _link], slots) =
            words.split_first_chunk()?;
        let (ip, port) = endpoints.split('@').next()?.rsplit_once(':')?;
        let host = endpoints.split(',').nth(1).filter(|name| !name.is_empty()).unwrap_or(ip);
        Some(Self {
            id: id.to_owned(),
            address: Address { host: host.to_owned(), port: port.parse().ok()? },
            flags: flags.to_owned(),
            master: master.to_owned(),
            silence: now.saturating_sub(Duration::from_millis(pong.parse().ok()?)),
            slots: slots.iter().map(|&slots| slots.to_owned()).collect(),
        })
    }

    pub(crate) fn is(&self, flag: &str) -> bool {
        self.flags.split(',').any(|own| own == flag)
    }

    /// Whether it is a master with slots. Only those vote on a failover.
    pub(crate) fn votes(&self) -> bool {
        self.is("master") && self.owned_slots().next().is_some()
    }

    /// Its last slot that is not moving. A node refuses to create a key in a slot that it migrates.
    pub(crate) fn settled_slot(&self) -> Option<usize> {
        let is_moving = |slot: &usize| self.slots.iter().any(|it| it.starts_with(&format!("[{slot}-")));
        self.owned_slots().rev().find(|slot| !is_moving(slot))
    }

    fn owned_slots(&self) -> impl DoubleEndedIterator<Item = usize> {
        let range = |range: &String| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            Some(first.parse::<u16>().ok()?.into()..=usize::from(last.parse::<u16>().ok()?))
        };
        self.slots.iter().filter_map(range).flatten().filter(|slot| *slot < crate::schema::slots::SLOTS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_has_its_name_its_silence_and_a_slot_that_stays() {
        let reply = "a ::1:7000@17000,one myself,master - 0 0 1 connected 0-7 9 [9->-b] [20-<-b]\n\
                     b 10.0.0.2:7001@17001,,shard-id=x slave,fail a 0 4000 1 disconnected\n";
        let [master, replica] = &Node::all(reply, Duration::from_secs(10))[..] else { panic!() };
        assert_eq!((&*master.address.to_string(), master.settled_slot()), ("one:7000", Some(7)));
        assert_eq!((&*replica.address.to_string(), replica.silence.as_secs()), ("10.0.0.2:7001", 6));
        assert!(master.votes() && !replica.votes() && replica.is("fail") && replica.master == master.id);
    }
}
