//! What a program meets first: URLs, requirements, the blocking face.

use std::time::Duration;

use leasehold::{ErrorKind, Guarantee, IfFree, Purpose, blocking};

#[tokio::test]
async fn bad_urls_are_refused_with_what_to_do() {
    let mut said = Vec::new();
    for url in ["", "locks.db", "sqlit:/x", "oracle://x", "memory:x", "memory:?ttl=3", "sqlite:/x?zzz=1"] {
        let error = leasehold::open(url).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidInput, "{url}");
        // Which engines there are depends on the features of the build.
        let schemes = format!("`{}`", leasehold::schemes().collect::<Vec<_>>().join("`, `"));
        said.push(format!("{url:20} {error}").replace(&schemes, "<schemes>"));
    }
    insta::assert_snapshot!(said.join("\n"));
}

#[tokio::test]
async fn what_is_required_is_given_or_refused() {
    let required = [Guarantee::Purpose(Purpose::Correctness)];
    let error = leasehold::connect("memory:").require(required).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unsupported);
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}", folder.path().join("locks.db").display());
    leasehold::connect(&url).require(required).await.unwrap();
}

#[test]
fn blocking_locks_exclude_each_other() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}", folder.path().join("locks.db").display());
    let (ours, theirs) = (blocking::connect(&url).unwrap(), blocking::connect(&url).unwrap());
    let guard = ours.mutex("m").unwrap().lock().unwrap();
    assert!(theirs.mutex("m").unwrap().try_lock().if_free().unwrap().is_none());
    let waiter = std::thread::spawn(move || theirs.mutex("m").unwrap().lock().unwrap().token());
    let token = guard.token();
    guard.release().unwrap();
    assert!(waiter.join().unwrap() > token);
    let sum = ours.mutex("m").unwrap().run(|lease| u64::from(lease.is_valid()) + 1).unwrap();
    assert_eq!(sum, 2);
    let permit = ours.semaphore("s", 2).unwrap().acquire_many(2).unwrap();
    assert!(
        ours.semaphore("s", 2)
            .unwrap()
            .acquire_within(Duration::from_millis(20))
            .if_free()
            .unwrap()
            .is_none()
    );
    drop(permit);
    let reader = ours.rwlock("rw").unwrap().read().unwrap();
    assert!(ours.rwlock("rw").unwrap().try_write().if_free().unwrap().is_none());
    reader.release().unwrap();
    ours.shutdown(Duration::from_secs(5)).unwrap();
}

#[test]
fn blocking_code_has_several_locks_at_once_and_elections() {
    let locks = blocking::connect("memory:").unwrap();
    let both = locks.all(["a", "b"]).unwrap();
    let guards = both.lock().unwrap();
    assert!(guards.is_valid() && guards[1].token() > guards[0].token());
    assert!(locks.mutex("b").unwrap().try_lock().if_free().unwrap().is_none());
    guards.release().unwrap();
    let election = locks.election("e").unwrap();
    assert_eq!(election.leader().unwrap(), None);
    let leads = election.candidate("here").at_most(Duration::from_millis(100)).lock().unwrap();
    assert_eq!(&*election.next_leader(None).unwrap().address, "here");
    leads.wait_lost();
    assert!(!leads.is_valid());
}

/// A program may hand blocking code's client to a task, and that may be the last to have it.
#[tokio::test]
async fn a_blocking_client_may_end_inside_a_runtime() {
    let connect = || blocking::connect("memory:").unwrap();
    let locks = tokio::task::spawn_blocking(connect).await.unwrap();
    drop(locks);
}

#[cfg(feature = "config")]
#[test]
fn a_configuration_routes_names_to_files_beside_it() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("leasehold.toml");
    let text = "engines.a.url = 'sqlite:a.db'\n[[routes]]\npattern = 'a/**'\nengine = 'a'\n";
    std::fs::write(&path, text).unwrap();
    let url = format!("config:{}", path.display());
    let routed = blocking::connect(&url).unwrap();
    let _guard = routed.mutex("a/1").unwrap().lock().unwrap();
    let direct = blocking::connect(&format!("sqlite:{}", directory.path().join("a.db").display())).unwrap();
    assert!(direct.mutex("a/1").unwrap().try_lock().if_free().unwrap().is_none());

    std::fs::write(&path, text.replace("a.db", "a.db?mod=rw")).unwrap();
    let error = blocking::connect(&url).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    let expected = format!("{}:1:17: `sqlite:` has no option `mod`; did you mean `mode`?", path.display());
    assert_eq!(error.to_string(), expected);
}

#[cfg(feature = "postgres")]
#[tokio::test]
async fn a_key_in_place_of_its_file_is_refused_and_not_shown() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, pem) = (listener.local_addr().unwrap(), "-----BEGIN+PRIVATE+KEY-----%0Ahunter2");
    let url = format!("postgres://u@{address}/app?sslmode=verify-full&sslcert={pem}&sslkey={pem}");
    let error = leasehold::connect(&url).await.unwrap_err().report();
    assert!(error.contains("write it to a file") && !error.contains("hunter2"), "{error}");
}

#[tokio::test]
async fn every_engine_refuses_a_second_question_mark() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("sqlite:{}?cache=private", folder.path().join("locks.db").display());
    let error = leasehold::open(&format!("{url}?prefix=a")).await.unwrap_err().to_string();
    assert!(error.contains("a second `?`") && error.contains("delete that option"), "{error}");
    assert!(!folder.path().join("locks.db").exists());
    leasehold::open(&format!("{url}%3Fprefix=a")).await.unwrap();
    for form in leasehold::url_forms() {
        let url = format!("{form}{}sslmode=require?prefix=a", if form.contains('?') { '&' } else { '?' });
        let error = leasehold::open(&url).await.unwrap_err().to_string();
        assert_eq!(error.matches("a second `?`").count(), 1, "{url}: {error}");
    }
}
