//! Refuses file systems on which the engine cannot guarantee exclusion.
//!
//! SQLite's write-ahead log needs shared memory and file locks, the liveness files need `flock`, and deadlines need a
//! common boot-time clock. These work only within one machine. A file system that several machines can mount is
//! therefore refused, even if only one has mounted it.

#![cfg_attr(not(target_os = "linux"), allow(dead_code, unused_imports))]

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use leasehold_core::{Error, ErrorKind, Result};

const FUSE: u32 = 0x6573_5546;

/// The `statfs` magic numbers of file systems that several machines can mount.
const SHARED: &[(u32, &str)] = &[
    (0x0000_6969, "NFS"),
    (0xff53_4d42, "CIFS"),
    (0xfe53_4d42, "SMB 2"),
    (0x0000_517b, "SMB"),
    (0x0102_1997, "9P"),
    (0x00c3_6400, "Ceph"),
    (0x0bd0_0bd0, "Lustre"),
    (0x5346_414f, "AFS"),
    (0x6b41_4653, "AFS"),
    (0x7375_7245, "Coda"),
    (0x0116_1970, "GFS2"),
    (0x7461_636f, "OCFS2"),
    (0x4750_4653, "GPFS"),
    (0x1983_0326, "BeeGFS"),
    (0x2003_0528, "OrangeFS"),
    (0xaad7_aaea, "PanFS"),
    (0x0000_564c, "NCP"),
    (0x786f_4256, "VirtualBox shared folder"),
    (0xbacb_acbc, "VMware shared folder"),
    (0x0000_00c0, "host file system of user-mode Linux"),
];

/// The mount types of FUSE file systems that are known to be local. All others are refused, because most are shared,
/// such as sshfs, GlusterFS, s3fs and virtiofs.
const LOCAL_FUSE: &[&str] = &[
    "fuseblk",
    "fuse.fuse-overlayfs",
    "fuse.encfs",
    "fuse.gocryptfs",
    "fuse.cryfs",
    "fuse.securefs",
    "fuse.ext2",
    "fuse.ext4",
    "fuse.ntfs-3g",
    "fuse.exfat-fuse",
];

/// Refuses a directory on a file system that machines can share.
#[cfg(any(target_os = "linux", target_os = "macos"))]
pub(crate) fn check(directory: &Path) -> Result<()> {
    let stat =
        nix::sys::statfs::statfs(directory).map_err(|e| crate::error::no_directory(directory, e.into()))?;
    check_volume(directory, &stat)
        .map_err(|why| Error::new(ErrorKind::Unsupported, "open", why).with("directory", directory.display()))
}

#[cfg(target_os = "macos")]
fn check_volume(_: &Path, stat: &nix::sys::statfs::Statfs) -> std::result::Result<(), String> {
    match stat.filesystem_type_name() {
        "apfs" | "hfs" => Ok(()),
        name => Err(refusal(name)),
    }
}

#[cfg(target_os = "linux")]
fn check_volume(directory: &Path, stat: &nix::sys::statfs::Statfs) -> std::result::Result<(), String> {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the magic numbers have 32 bits"
    )]
    let magic = stat.filesystem_type().0 as u32;
    let kind = if magic == FUSE { mount_type(directory) } else { None };
    check_type(magic, kind.as_deref())
}

/// Fails with the reason if the file system may be shared. `fuse` is the mount type of a FUSE file system.
fn check_type(magic: u32, fuse: Option<&str>) -> std::result::Result<(), String> {
    let name = match SHARED.iter().find(|(m, _)| *m == magic) {
        Some((_, name)) => (*name).to_owned(),
        None if magic != FUSE => return Ok(()),
        None => match fuse {
            Some(kind) if LOCAL_FUSE.contains(&kind) => return Ok(()),
            Some(kind) => format!("FUSE file system `{kind}`"),
            None => "FUSE file system of unknown kind".to_owned(),
        },
    };
    Err(refusal(&name))
}

fn refusal(name: &str) -> String {
    format!(
        "the directory of the database is on a file system that several machines can share ({name}), where neither \
         SQLite's log nor the locks and clocks of this engine work; put the file on a local disk, or use a \
         server engine to lock between machines"
    )
}

/// Refuses a file that is mounted without its directory, as by `docker run -v /data/locks.db:/locks.db`.
pub(crate) fn check_file(file: &Path) -> Result<()> {
    // If the mount table cannot be read, the file is accepted.
    let table = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
    if !is_mount_point(&String::from_utf8_lossy(&table), &file.to_string_lossy()) {
        return Ok(());
    }
    Err(Error::new(
        ErrorKind::Unsupported,
        "open",
        "the database is mounted as a single file, so processes outside this mount use another write-ahead log \
         and would not be excluded; mount its directory instead",
    )
    .with("file", file.display()))
}

fn is_mount_point(table: &str, path: &str) -> bool {
    let escaped =
        path.replace('\\', r"\134").replace(' ', r"\040").replace('\t', r"\011").replace('\n', r"\012");
    table.lines().any(|line| line.split(' ').nth(4) == Some(&escaped))
}

/// The type of the directory's file system, according to the mount table.
#[cfg(target_os = "linux")]
fn mount_type(directory: &Path) -> Option<String> {
    let device = std::fs::metadata(directory).ok()?.dev();
    let device = format!("{}:{}", nix::sys::stat::major(device), nix::sys::stat::minor(device));
    let table = std::fs::read_to_string("/proc/self/mountinfo").ok()?;
    kind_of_device(&table, &device)
}

fn kind_of_device(table: &str, device: &str) -> Option<String> {
    let line = table.lines().find(|line| line.split(' ').nth(2) == Some(device))?;
    let (_, behind) = line.split_once(" - ")?;
    behind.split(' ').next().map(str::to_owned)
}

/// On other systems, refuses every directory, because the check would need to know that system's file system types.
#[cfg(not(any(target_os = "linux", target_os = "macos")))]
pub(crate) fn check(_: &Path) -> Result<()> {
    let message =
        "the SQLite engine needs Linux, macOS or Windows; use `memory:` or a server engine on this system";
    Err(Error::new(ErrorKind::Unsupported, "open", message))
}

/// Whether the directory is on a tmpfs, which a restart of the machine empties.
#[cfg(target_os = "linux")]
pub(crate) fn is_in_memory(directory: &Path) -> bool {
    use nix::sys::statfs::{TMPFS_MAGIC, statfs};
    statfs(directory).is_ok_and(|stat| stat.filesystem_type() == TMPFS_MAGIC)
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn is_in_memory(_: &Path) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_file_systems_are_accepted() {
        for (magic, fuse) in [
            (0xef53, None),
            (0x5846_5342, None),
            (0x0102_1994, None),
            (0x794c_7630, None),
            (FUSE, Some("fuseblk")),
        ] {
            assert_eq!(check_type(magic, fuse), Ok(()));
        }
        check(Path::new("/")).unwrap();
    }

    #[test]
    fn shared_file_systems_are_refused_with_the_reason() {
        for (magic, _) in SHARED {
            assert!(check_type(*magic, None).is_err());
        }
        insta::assert_debug_snapshot!([
            check_type(0x6969, None),
            check_type(FUSE, Some("fuse.sshfs")),
            check_type(FUSE, Some("virtiofs")),
            check_type(FUSE, None),
        ]);
        // By default, bindfs does not forward file locks to the underlying file system.
        check_type(FUSE, Some("fuse.bindfs")).unwrap_err();
    }

    #[test]
    fn the_mount_table_gives_the_file_system_type() {
        let table = "22 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n\
                     40 22 0:35 / /mnt rw,nosuid - fuse.sshfs me@there:/ rw";
        assert_eq!(kind_of_device(table, "0:35").as_deref(), Some("fuse.sshfs"));
        assert_eq!(kind_of_device(table, "8:1").as_deref(), Some("ext4"));
        assert_eq!(kind_of_device(table, "9:9"), None);
    }

    #[test]
    fn a_single_file_mount_is_found_in_the_mount_table() {
        let table = "22 1 0:40 / / rw,relatime - overlay overlay rw\n\
                     40 22 8:1 /data/locks.db /locks.db rw,relatime - ext4 /dev/sda1 rw\n\
                     41 22 8:1 /data /my\\040data rw,relatime - ext4 /dev/sda1 rw";
        assert!(is_mount_point(table, "/locks.db"));
        assert!(is_mount_point(table, "/my data"));
        assert!(!is_mount_point(table, "/my data/locks.db"));
        assert!(!is_mount_point(table, "/data/locks.db"));
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn a_mounted_file_is_refused_with_the_reason() {
        // The check refuses every mount point, so `/proc` can stand in for a mounted file.
        insta::assert_snapshot!(check_file(Path::new("/proc")).unwrap_err());
        check_file(Path::new("/proc/self")).unwrap();
    }
}
