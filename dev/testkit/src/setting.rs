//! Helpers for the tests of each engine's layout and rights for [`Engine::setting`].

use futures_util::future::join_all;
use leasehold_core::Engine;
use leasehold_core::engine::{SETTING_BYTES_MAX, Swap};

use crate::requests::{One, claim, listed, token};

/// A compare-and-set from `expected` to `new`.
pub fn swap(expected: Option<&str>, new: &str) -> Option<Swap> {
    Some(Swap { expected: expected.map(str::to_owned), new: new.to_owned() })
}

/// `one` and `two` share a lock space without a setting, and `apart` has another one on the same servers.
pub async fn is_a_register_of_the_lock_space(one: &impl Engine, two: &impl Engine, apart: &impl Engine) {
    assert_eq!(one.setting(None).await.unwrap(), None);
    assert_eq!(one.setting(swap(Some("absent"), "x")).await.unwrap(), None);

    let first = race(one, two, None).await;
    let second = race(one, two, Some(&first)).await;
    for stale in [None, Some(&*first)] {
        assert_eq!(two.setting(swap(stale, "x")).await.unwrap().as_ref(), Some(&second));
    }

    let longest = "é\0\"\n".repeat(SETTING_BYTES_MAX / 5);
    assert!(one.setting(swap(Some(&second), &longest)).await.unwrap().as_ref() == Some(&longest));
    assert_eq!(apart.setting(None).await.unwrap(), None);
    assert_eq!(apart.setting(swap(None, "apart")).await.unwrap().as_deref(), Some("apart"));

    assert_eq!(listed(one, 10).await, [""; 0]);
    for (name, id) in ["setting", "%setting", ".leasehold/setting"].into_iter().zip(1..) {
        let claim =
            leasehold_core::Claim { ttl: one.info().ttl_max.min(crate::events::BOUND), ..claim(name, id) };
        token(&one.join_one(&claim).await);
        assert_eq!(listed(two, 10).await, [name]);
        one.release(&claim).await;
    }
    assert!(two.setting(None).await.unwrap() == Some(longest));
}

/// Races two engines for the first value, compares values that differ only in case or padding, and returns the last one stored.
pub async fn compare_and_set(one: &impl Engine, two: &impl Engine) -> String {
    assert_eq!(one.setting(None).await.unwrap(), None);
    assert_eq!(one.setting(swap(Some("a"), "b")).await.unwrap(), None);
    let raced = race(one, two, None).await;
    let first = two.setting(swap(Some(&raced), "a")).await.unwrap().unwrap();
    for other in [format!("{first} "), first.to_uppercase()] {
        assert_eq!(two.setting(swap(Some(&other), "c")).await.unwrap().as_ref(), Some(&first));
    }
    let longest = "'\\\"\n🔒".repeat(SETTING_BYTES_MAX / 8);
    assert_eq!(two.setting(swap(Some(&first), &longest)).await.unwrap().as_ref(), Some(&longest));
    assert_eq!(one.setting(None).await.unwrap().as_ref(), Some(&longest));
    assert_eq!(listed(one, 1).await, [""; 0]);
    longest
}

/// Of concurrent changes from one value, exactly one is applied, and all report its value.
async fn race(one: &dyn Engine, two: &dyn Engine, expected: Option<&str>) -> String {
    let values = [0, 1, 2, 3].map(|nth| format!("{}{nth}", expected.unwrap_or_default()));
    let changes = [one, two, one, two].into_iter().zip(&values);
    let results = join_all(changes.map(|(engine, value)| engine.setting(swap(expected, value)))).await;
    let results: Vec<String> = results.into_iter().map(|result| result.unwrap().unwrap()).collect();
    assert!(values.contains(&results[0]) && results.iter().all(|value| *value == results[0]), "{results:?}");
    results[0].clone()
}
