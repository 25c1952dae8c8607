//! Packs the files of a slot into text that fits into the result of a task.
//!
//! A snapshot lists each recent transaction that has changed the catalog, as the creation of a temporary table does.
//! Those IDs ascend, so their differences compress well.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use miniz_oxide::{deflate::compress_to_vec, inflate::decompress_to_vec_with_limit};

const COMPRESSION_LEVEL: u8 = 9;
const FILE_BYTES_MAX: usize = 64 << 20;

pub(super) fn pack(mut file: Vec<u8>) -> String {
    let mut previous = 0_u32;
    for word in file.as_chunks_mut().0 {
        let value = u32::from_le_bytes(*word);
        *word = value.wrapping_sub(previous).to_le_bytes();
        previous = value;
    }
    STANDARD.encode(compress_to_vec(&file, COMPRESSION_LEVEL))
}

/// Returns `None` if `text` is no result of [`pack`].
pub(super) fn unpack(text: &str) -> Option<Vec<u8>> {
    let mut file = decompress_to_vec_with_limit(&STANDARD.decode(text).ok()?, FILE_BYTES_MAX).ok()?;
    let mut value = 0_u32;
    for word in file.as_chunks_mut().0 {
        value = value.wrapping_add(u32::from_le_bytes(*word));
        *word = value.to_le_bytes();
    }
    Some(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snapshot_of_ten_thousand_transactions_fits_and_is_restored() {
        let ids = (0..10_000_u32).scan(u32::MAX - 9000, |id, n| {
            *id = id.wrapping_add(1 + n.wrapping_mul(2_654_435_761) / (1 << 29));
            Some(*id)
        });
        let file = Vec::from_iter(ids.flat_map(u32::to_le_bytes).chain(*b"end"));

        let text = pack(file.clone());
        assert!(text.len() < 8000, "{} bytes", text.len());
        assert_eq!(unpack(&text), Some(file));
        assert_eq!(unpack("not packed"), None);
    }
}
