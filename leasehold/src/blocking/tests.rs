use std::time::Duration;

#[test]
fn a_node_excludes_its_parent() {
    let tree = super::connect("memory:").unwrap().hierarchy("w").unwrap();
    let (parent, child) = (tree.node("w").unwrap(), tree.node("w/eu").unwrap());
    let inside = child.run(|lease| (lease.ancestors().len(), parent.try_lock().unwrap().is_none()));
    assert_eq!(inside.unwrap(), (1, true));
    assert!(parent.try_lock().unwrap().is_some());
}

#[test]
fn cached_reads_share_a_claim_that_is_released_in_the_background() {
    let prices = super::connect("memory:").unwrap().rwlock("prices").unwrap();
    let forever = prices.clone().cached(Duration::MAX);
    let id = forever.read().unwrap().id();
    assert_eq!(forever.read().unwrap().id(), id);
    drop(forever);
    let brief = prices.clone().cached(Duration::from_millis(10));
    drop(brief.read().unwrap());
    assert!(prices.write_timeout(Duration::from_secs(60)).unwrap().is_some());
}
