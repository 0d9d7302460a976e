//! Names without the test's prefix, which would hide what is special about `..` or `%session`.

use leasehold::{Name, Query};
use leasehold_core::{Claim, Standing};
use leasehold_testkit::names;

use crate::probe::LONG;
use crate::setup::Setup;
use crate::test::{Test, test};
use crate::verdict::{Verdict, ensure};

pub(super) fn tests() -> Vec<Test> {
    vec![
        test!("names", an_unusual_name_has_its_own_lock_and_is_listed_as_given)
            .on(&["consul", "etcd", "mariadb", "redis"]),
    ]
}

async fn an_unusual_name_has_its_own_lock_and_is_listed_as_given(setup: Setup) -> Verdict {
    let (one, two) = (setup.probe().await?, setup.probe().await?);
    let names = names::unusual().iter().map(|name| Name::new(name)).collect::<Result<Vec<_>, _>>()?;
    let claim = |name: &Name| Claim { name: name.clone(), ..one.claim("", LONG) };
    let holders: Vec<_> = names.iter().map(claim).collect();
    for (holder, standing) in holders.iter().zip(one.join_all(&holders).await?) {
        ensure!(matches!(standing, Standing::Held { .. }), "{:?} counts as another name", holder.name);
    }

    // Other tests use the same server.
    let listed = async |prefix: &str, limit| {
        let queues = two.list(prefix, limit).await?.into_iter();
        Verdict::Ok(
            queues
                .map(|queue| queue.name)
                .filter(|name| !name.as_str().starts_with("behavior/"))
                .collect::<Vec<_>>(),
        )
    };
    let pages = [("", 100), ("", 7), ("a", 2), ("a/.", 100), ("é", 100)];
    for (prefix, limit) in pages.into_iter().chain(names.iter().map(|name| (name.as_str(), 100))) {
        let found = listed(prefix, limit).await?;
        let expected = names.iter().filter(|name| name.as_str().starts_with(prefix));
        ensure!(found.iter().eq(expected), "{prefix:?} in pages of {limit} lists {found:?}");
    }

    for holder in &holders {
        let name = &holder.name;
        let (local, remote) = (claim(name), claim(name));
        ensure!(one.join(&local).await?.ahead()? == 1, "{name:?} has other claims");
        one.leave(&local).await?;
        ensure!(two.join(&remote).await?.ahead()? == 1, "{name:?} has other claims");
        let queues = two.engine.inspect(Query::exactly(name), None).await?.queues;
        ensure!(
            queues.first().is_some_and(|queue| queue.name == *name && queue.claims.len() == 2),
            "{name:?} is shown as {queues:?}"
        );
        one.refresh(holder).await?.held()?;
        one.leave(holder).await?;
        two.refresh(&remote).await?.held()?;
        two.leave(&remote).await?;
    }
    Ok(())
}
