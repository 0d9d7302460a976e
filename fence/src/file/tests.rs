use std::os::unix::fs::{MetadataExt, PermissionsExt};

use super::*;

fn who(token: u64) -> Sequencer {
    format!("exclusive:{token}:x").parse().unwrap()
}

#[test]
fn the_old_holder_is_refused_and_the_file_is_the_new_ones() {
    let folder = leasehold_testkit::scratch().unwrap();
    let fence = Fence::beside(folder.path().join("value")).unwrap();
    let old = fence.enter(who(1)).unwrap();
    assert_eq!(old.read().unwrap(), None);
    let new = fence.enter(who(2)).unwrap();
    assert_eq!(old.write(b"late").unwrap_err().stale().unwrap().seen, 2);
    new.write(b"new").unwrap();
    assert_eq!(new.read().unwrap().unwrap(), b"new");
    assert!(fence.enter(who(1)).is_err());
}

#[test]
fn a_copy_of_the_lock_files_descriptor_does_not_keep_the_turn() {
    let folder = leasehold_testkit::scratch().unwrap();
    let fence = Fence::beside(folder.path().join("value")).unwrap().timeout(Duration::ZERO);
    let entered = fence.enter(who(1)).unwrap();
    let _inherited = entered.admitted().unwrap().0.try_clone().unwrap();
    entered.write(b"new").unwrap();
}

#[test]
fn what_is_not_ours_is_not_touched() {
    let folder = leasehold_testkit::scratch().unwrap();
    let fence = Fence::beside(folder.path().join("value")).unwrap();
    fs::write(folder.path().join(".value.marks"), "something").unwrap();
    let error = fence.enter(who(1)).unwrap_err();
    assert!(error.to_string().contains("does not hold the marks of a fence"), "{error}");
    assert_eq!(fs::read(folder.path().join(".value.marks")).unwrap(), b"something");
}

#[test]
fn permissions_and_links_stay() {
    use std::os::unix::fs::symlink;
    let folder = leasehold_testkit::scratch().unwrap();
    let (file, link) = (folder.path().join("value"), folder.path().join("link"));
    fs::write(&file, "old").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
    symlink(&file, &link).unwrap();
    let fence = Fence::beside(&link).unwrap();
    fence.enter(who(1)).unwrap().write(b"new").unwrap();
    assert_eq!(fs::read(&file).unwrap(), b"new");
    assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o640);
}

#[test]
fn a_read_only_draft_that_somebody_left_is_in_nobodys_way() {
    let folder = leasehold_testkit::scratch().unwrap();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o777)).unwrap();
    let fence = Fence::beside(folder.path().join("value")).unwrap();
    let later = std::thread::spawn(move || {
        // The superuser can write read-only files, so this thread acts as another user.
        #[cfg(target_os = "linux")]
        nix::unistd::setfsuid(nix::unistd::Uid::from_raw(65_534));
        fs::write(&fence.draft, "half").unwrap();
        fs::set_permissions(&fence.draft, fs::Permissions::from_mode(0o444)).unwrap();
        fence.enter(who(1)).unwrap().write(b"new").unwrap();
    });
    later.join().unwrap();
    assert_eq!(fs::read(folder.path().join("value")).unwrap(), b"new");
}

#[test]
fn whoever_comes_first_locks_out_no_other_user() {
    let folder = leasehold_testkit::scratch().unwrap();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o777)).unwrap();
    let fence = Fence::beside(folder.path().join("value")).unwrap();
    fence.enter(who(1)).unwrap();
    for path in [&fence.lock, &fence.marks] {
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o666, "{}", path.display());
    }
    let other = std::thread::spawn(move || {
        #[cfg(target_os = "linux")]
        nix::unistd::setfsuid(nix::unistd::Uid::from_raw(65_534));
        fence.enter(who(2)).unwrap().write(b"new").unwrap();
    });
    other.join().unwrap();
}

#[test]
fn a_path_that_cannot_be_fenced_says_why() {
    assert!(Fence::beside("/").unwrap_err().to_string().contains("no file name"));
    assert!(Fence::beside("/no/such/folder/x").unwrap_err().to_string().contains("create it first"));
    let folder = leasehold_testkit::scratch().unwrap();
    let link = folder.path().join("link");
    std::os::unix::fs::symlink("value", &link).unwrap();
    assert!(Fence::beside(&link).unwrap_err().to_string().contains("dangling symbolic link"));
}

fn entries(folder: &Path) -> Vec<String> {
    let names = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

#[test]
fn a_draft_is_published_only_if_it_is_alone() {
    let folder = leasehold_testkit::scratch().unwrap();
    let fence = Fence::beside(folder.path().join("value")).unwrap();
    let entered = fence.enter(who(1)).unwrap();
    let (draft, other) = (entered.draft().unwrap(), entered.draft().unwrap());
    let index = draft.as_ref().with_extension("index");
    for path in [draft.as_ref(), other.as_ref(), &index] {
        fs::write(path, "new").unwrap();
    }
    assert!(entered.replace_with(&draft).unwrap_err().to_string().contains("`value.index`"));
    assert_eq!(entered.read().unwrap(), None);
    entered.replace_with(&other).unwrap();
    // The caller's own file may be among others.
    fs::write(folder.path().join("own"), "own").unwrap();
    entered.replace_with(folder.path().join("own")).unwrap();
    drop((draft, other));
    assert_eq!(entries(folder.path()), [".value.lock", ".value.marks", "value"]);
}

#[test]
fn a_holder_removes_only_the_drafts_that_it_makes_stale() {
    for (earlier, later, is_stale) in [
        ("exclusive:1:x", "exclusive:2:x", true),
        ("exclusive:9:x", "shared:10:x", true),
        ("exclusive:1:x", "exclusive:1:x", false),
        ("shared:1:x", "shared:2:x", false),
        ("exclusive:1/7:x/y", "exclusive:2:x", true),
        ("exclusive:1/7:x/y", "exclusive:1/8:x/y", true),
        ("shared:1/7:x/y", "shared:2:x", false),
    ] {
        let folder = leasehold_testkit::scratch().unwrap();
        let [fence, other] =
            ["value", "value.1"].map(|name| Fence::beside(folder.path().join(name)).unwrap());
        let enter = |text: &str| fence.enter(text.parse::<Sequencer>().unwrap()).unwrap();
        let (writer, unrelated) = (enter(earlier), other.enter(who(1)).unwrap().draft().unwrap());
        let draft = writer.draft().unwrap();
        for path in [&draft, &unrelated] {
            fs::write(path, "half").unwrap();
        }
        enter(later);
        assert_eq!(
            (fence.stage.exists(), unrelated.as_ref().exists()),
            (!is_stale, true),
            "{earlier} {later}"
        );
        let refusal = writer.replace_with(&draft).map_err(|error| error.stale().is_some());
        assert_eq!(refusal, if is_stale { Err(true) } else { Ok(()) }, "{earlier} {later}");
    }
}

#[test]
fn a_failed_write_names_its_path_and_leaves_no_draft() {
    let folder = leasehold_testkit::scratch().unwrap();
    let fence = Fence::beside(folder.path().join("value")).unwrap();
    fs::create_dir(&fence.file).unwrap();
    let error = fence.enter(who(1)).unwrap().write(b"new").unwrap_err().to_string();
    assert!(error.contains(fence.file.to_str().unwrap()), "{error}");
    assert_eq!(entries(folder.path()), [".value.lock", ".value.marks", "value"]);
}

/// Without the superuser's rights, this runs as a single user.
#[cfg(target_os = "linux")]
#[test]
fn a_write_by_the_superuser_locks_out_no_owner() {
    use nix::unistd::{Uid, getegid, geteuid, setfsuid};
    let owner = if geteuid().is_root() { (5001, 5002) } else { (geteuid().as_raw(), getegid().as_raw()) };
    let give = |path: &Path| std::os::unix::fs::chown(path, Some(owner.0), Some(owner.1)).unwrap();
    for mode in [0o755, 0o1777] {
        let folder = leasehold_testkit::scratch().unwrap();
        let fence = Fence::beside(folder.path().join("value")).unwrap();
        fs::write(&fence.file, "old").unwrap();
        fs::set_permissions(folder.path(), fs::Permissions::from_mode(mode)).unwrap();
        give(&fence.file);
        if mode == 0o755 {
            give(folder.path());
        }
        let entered = fence.enter(who(1)).unwrap();
        entered.write(b"first").unwrap();
        let draft = entered.draft().unwrap();
        fs::write(&draft, "second").unwrap();
        entered.replace_with(&draft).unwrap();
        let found = fs::metadata(&fence.file).unwrap();
        assert_eq!((found.uid(), found.gid()), owner);
        // The owner cannot remove the superuser's draft, which fails nothing.
        fs::write(&draft, "left").unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                setfsuid(Uid::from_raw(owner.0));
                let entered = fence.enter(who(2)).unwrap();
                let draft = entered.draft().unwrap();
                fs::write(&draft, "third").unwrap();
                entered.replace_with(&draft).unwrap();
            });
        });
        assert_eq!(fs::read(&fence.file).unwrap(), b"third");
    }
}
