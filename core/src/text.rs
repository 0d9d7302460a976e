//! Reads users' files. Every reader of a text file uses this module, so that all of them accept the same files.
//!
//! The text of each error has the cause and the remedy, but not the path, because a user may give a secret in its place.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use encoding_rs::{DecoderResult, UTF_8};

use crate::system::{MORE_DESCRIPTORS, is_out_of_descriptors};

/// The limit for a file with settings or secrets, unless its reader states another.
pub const FILE_BYTES_MAX: u64 = 1 << 20;
/// The limit for a file of certificates or a key. A system's whole CA bundle has less than a tenth of it.
pub const CERTIFICATE_BYTES_MAX: u64 = 4 << 20;

/// Reads a file or a pipe of at most `max` bytes, and [decodes](decode) it.
///
/// # Errors
/// Those of [`read_bytes`] and [`decode`].
pub fn read(path: impl AsRef<Path>, max: u64) -> io::Result<String> {
    decode(&read_bytes(path, max)?)
}

/// Like [`read`], but refuses a pipe, which can be read only once, and whose opening may block.
///
/// # Errors
/// Those of [`read`], or [`ErrorKind::InvalidInput`] if it is not a regular file.
pub fn read_regular(path: impl AsRef<Path>, max: u64) -> io::Result<String> {
    check_regular(path.as_ref())?;
    read(path, max)
}

pub(crate) fn check_regular(path: &Path) -> io::Result<()> {
    if !fs::metadata(path).map_err(with_remedy)?.is_file() {
        let message = "it is a directory, a pipe or a device; name a regular file";
        return Err(io::Error::new(ErrorKind::InvalidInput, message));
    }
    Ok(())
}

/// Reads a file or a pipe of at most `max` bytes, which need not be text.
///
/// # Errors
/// The system's error, with its kind, or [`ErrorKind::FileTooLarge`].
pub fn read_bytes(path: impl AsRef<Path>, max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path).and_then(|file| file.take(max + 1).read_to_end(&mut bytes)).map_err(with_remedy)?;
    if bytes.len() as u64 > max {
        let limit = if max < 1 << 20 { format!("{} KiB", max >> 10) } else { format!("{} MiB", max >> 20) };
        let message = format!("it is larger than the limit of {limit}; check the path, or shorten the file");
        return Err(io::Error::new(ErrorKind::FileTooLarge, message));
    }
    Ok(bytes)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. The result has no such mark, and its lines end with LF.
///
/// # Errors
/// [`ErrorKind::InvalidData`] for NUL or an invalid byte. The text names the line and the column.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let mut decoder = UTF_8.new_decoder();
    let room = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
    let mut text = String::with_capacity(room.unwrap_or_default());
    let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut text, true);
    // A tool that does not know the mark keeps it as a character, and may write a second one before it.
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    let (valid, cause) = match text.split_once('\0') {
        None if result == DecoderResult::InputEmpty => return Ok(text),
        None => (&*text, format!("a byte that is not valid {}", decoder.encoding().name())),
        Some((valid, _)) => (valid, "a NUL byte, as in UTF-16 without a byte order mark".to_owned()),
    };
    let line = valid.split('\n').count();
    let column = valid.chars().rev().take_while(|c| *c != '\n').count() + 1;
    let message = format!("line {line}, column {column} has {cause}; save the file as UTF-8");
    Err(io::Error::new(ErrorKind::InvalidData, message))
}

/// Stands for an invalid byte in the result of [`decode_lossy`]. It is NUL, which no text has.
pub const INVALID: char = '\0';
/// The end of the error for a value that has [`INVALID`].
pub const HAS_INVALID: &str = "has a byte that is not valid UTF-8; save the file as UTF-8";

/// Like [`decode`], for the file of a tool that accepts any bytes. It replaces invalid ones by [`INVALID`], so the caller must
/// refuse that character in each value that it uses.
///
/// # Errors
/// [`ErrorKind::InvalidData`] for NUL.
pub fn decode_lossy(bytes: &[u8]) -> io::Result<String> {
    let (text, _, has_invalid) = UTF_8.decode(bytes);
    let text = decode(text.as_bytes())?;
    Ok(if has_invalid { text.replace(char::REPLACEMENT_CHARACTER, &INVALID.to_string()) } else { text })
}

fn with_remedy(error: io::Error) -> io::Error {
    let remedy = match error.kind() {
        _ if is_out_of_descriptors(&error) => MORE_DESCRIPTORS,
        ErrorKind::NotFound => "correct the path, or create the file",
        _ => "check the path and its permissions",
    };
    io::Error::new(error.kind(), format!("{error}; {remedy}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn a_file_reads_the_same_however_it_was_saved() {
        for text in ["é\n😀\n\n\u{fffd}", "é\r\n😀\r\n\r\n\u{fffd}", "é\r😀\n\r\n\u{fffd}"] {
            let marked = format!("\u{feff}{text}");
            let (little, big) = (utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes));
            for bytes in [text.into(), format!("\u{feff}{marked}").into(), marked.into(), little, big] {
                assert_eq!(decode(&bytes).unwrap(), "é\n😀\n\n\u{fffd}", "{bytes:?}");
                assert_eq!(decode_lossy(&bytes).unwrap(), decode(&bytes).unwrap());
            }
        }
        assert_eq!(decode(b"").unwrap(), "");
    }

    #[test]
    fn invalid_bytes_and_nul_are_refused_with_their_position() {
        for (bytes, start) in [
            (&b"a\r\ncaf\xe9 b"[..], "line 2, column 4 has a byte that is not valid UTF-8; save"),
            (b"\xc3\xa9\xc3", "line 1, column 2 has a byte that is not valid UTF-8"),
            (b"\xef\xbb", "line 1, column 1 has a byte that is not valid UTF-8"),
            (b"\xff\xfea\0\n", "line 1, column 2 has a byte that is not valid UTF-16LE"),
            (b"\xfe\xff\xd8\0\0a", "line 1, column 1 has a byte that is not valid UTF-16BE"),
            (b"a\0b\0", "line 1, column 2 has a NUL byte"),
            (b"\xff\xfe\0\0a\0\0\0", "line 1, column 1 has a NUL byte"),
        ] {
            let error = decode(bytes).unwrap_err();
            assert!(error.to_string().starts_with(start), "{bytes:?}: {error}");
        }
    }

    #[test]
    fn lossy_decoding_marks_invalid_bytes_and_refuses_nul() {
        assert_eq!(decode_lossy(b"caf\xe9\r\n\xc3\xa9").unwrap(), format!("caf{INVALID}\né"));
        assert!(decode_lossy(b"\xe9\0b\0").unwrap_err().to_string().contains("a NUL byte"));
    }

    #[test]
    fn a_file_over_the_limit_is_refused_and_not_cut() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        assert_eq!(read(&path, 1024).unwrap_err().kind(), ErrorKind::NotFound);
        fs::write(&path, [b'a'; 1024]).unwrap();
        assert_eq!(read_regular(&path, 1024).unwrap().len(), 1024);
        fs::write(&path, [b'a'; 1025]).unwrap();
        assert!(read(&path, 1024).unwrap_err().to_string().contains("limit of 1 KiB"));
        assert!(read_regular(&directory, 1024).unwrap_err().to_string().contains("name a regular file"));
        #[cfg(unix)]
        assert!(read("/dev/zero", FILE_BYTES_MAX).unwrap_err().to_string().contains("limit of 1 MiB"));
    }
}
