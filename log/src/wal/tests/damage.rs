//! Corruption: durable bytes that do not verify. The node must refuse to open and must not change the files.
use super::*;
use crate::{
    id::ClusterId,
    wal::{Wal, frame::Header},
};
use std::{assert_matches, path::Path};

/// Creates a closed log of several segments. A mark covers all of its data.
fn closed() -> Image {
    on_node(1, |sim| async move {
        let wal = open(&sim).unwrap();
        for index in 0..20_u64 {
            append(&wal.partition(P), vec![payload_entry(1, index, vec![index as u8; 1500])]).await.unwrap();
            append(&wal.partition(Q), entries(1, index..index + 1)).await.unwrap();
        }
        wal.close().await;
        image(&sim.env(1).disk)
    })
}

/// Finds the batch of each sealed segment's footer: the name of its file, and its range of bytes.
pub(super) fn footers(image: &Image) -> Vec<(String, std::ops::Range<usize>)> {
    let number = |bytes: &[u8], at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().unwrap());
    let at = |next: &Vec<u8>| {
        let segment = number(next, 72);
        let offset = number(next, 80) as usize;
        let end = number(next, 56) as usize;
        (format!("{segment:020}.seg"), offset..end)
    };
    image.values().skip(1).map(at).collect()
}

/// The footers whose batch begins at `offset`. Their end comes from the batch header.
pub(super) fn footers_at(image: &Image, offset: usize) -> Vec<(String, std::ops::Range<usize>)> {
    let end =
        |bytes: &[u8]| offset + 152 + u32::from_le_bytes(bytes[offset + 112 + 28..][..4].try_into().unwrap()) as usize;
    let begins = footers(image).into_iter().filter(|(_, footer)| footer.start == offset);
    begins.map(|(name, _)| (name.clone(), offset..end(&image[&name]))).collect()
}

/// The same files with corrupt footers, so that a start must read the frames.
fn without_footers(image: &Image) -> Image {
    let mut image = image.clone();
    for (name, footer) in footers(&image) {
        image.get_mut(&name).unwrap()[footer.start + 152 + 112 + 50] ^= 1;
    }
    image
}

/// Opens these files with a scan of every frame. Checks that this fails and does not change them. Returns the halt.
fn refused(image: &Image) -> Halt {
    let image =
        if footers(image).iter().all(|(name, footer)| image.get(name).is_some_and(|file| footer.end <= file.len())) {
            without_footers(image)
        } else {
            image.clone()
        };
    on_node(0, |sim| async move {
        restore(&sim.env(1).disk, &image);
        let halt = halted(open(&sim));
        assert!(super::image(&sim.env(1).disk) == image, "a refused open changes no files");
        halt
    })
}

/// Opens these files and reads all entries. Returns the first error, if there is one.
fn recovered_or_read_error(image: &Image) -> Result<Views, String> {
    let image = image.clone();
    on_node(0, |sim| async move {
        restore(&sim.env(1).disk, &image);
        let wal = Wal::open(&sim.env(1).disk, options()).map_err(|error| error.to_string())?;
        for id in wal.partitions() {
            wal.partition(id).entries(0..u64::MAX, u64::MAX).map_err(|error| error.to_string())?;
        }
        Ok(views(&wal))
    })
}

/// End of the last frame in a file.
fn end(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1
}

#[test]
fn flipped_bit_before_last_mark_is_always_detected() {
    let image = closed();
    let footers = footers(&image);
    let good = recovered(&image).unwrap();
    let (mut tried, mut beside) = (0, 0);
    for (i, (name, bytes)) in image.iter().enumerate() {
        let last = i + 1 == image.len();
        // No mark covers the closing mark itself.
        let covered = if last { end(bytes) - 152 } else { end(bytes) };
        for at in (0..covered).step_by(if last { 53 } else { 331 }) {
            let mut damaged = image.clone();
            damaged.get_mut(name).unwrap()[at] ^= 1 << (at % 8);
            let in_footer = footers.iter().any(|(file, bytes)| file == name && bytes.contains(&at));
            match recovered_or_read_error(&damaged) {
                // The open finds the damage, or a read of data that the open did not read.
                Err(what) => assert!(what.contains(name), "byte {at} of {name}: {what}"),
                // If neither finds it, the damaged byte must not affect any result.
                Ok(found) => assert!(found == good, "damage to byte {at} of {name} was not detected"),
            }
            if !in_footer {
                let halt = refused(&damaged);
                assert_matches!(&halt, Halt::Corrupt(what) if what.contains(name), "byte {at} of {name}: {halt}");
            }
            tried += 1;
            beside += u32::from(in_footer);
        }
    }
    assert!(tried > 300 && beside > 5, "{tried} {beside}");
}

#[test]
fn damaged_header_is_reported_with_file_and_offset() {
    let mut image = closed();
    image.values_mut().next().unwrap()[4096 + 50] ^= 1;
    assert_eq!(
        refused(&image),
        Halt::Corrupt(
            "/data/wal/00000000000000000001.seg at byte 4096: the checksum of the frame header does not match; \
             nothing was changed"
                .into()
        )
    );
}

#[test]
fn zeros_in_sealed_segment_are_corruption() {
    let mut image = closed();
    let first = image.values_mut().next().unwrap();
    let end = end(first);
    first[end - 2500..].fill(0);
    assert_matches!(refused(&image), Halt::Corrupt(_));
}

#[test]
fn truncated_sealed_segment_is_corruption() {
    let mut image = closed();
    image.values_mut().next().unwrap().truncate(9000);
    assert_matches!(refused(&image), Halt::Corrupt(_));
}

#[test]
fn zeros_before_last_mark_are_corruption() {
    let mut image = closed();
    let bytes = newest(&mut image);
    bytes[4096..4096 + 800].fill(0);
    let halt = refused(&image);
    assert_matches!(&halt, Halt::Corrupt(what) if what.contains("zeros"));
}

#[test]
fn missing_older_segment_is_corruption() {
    for gone in [0, 1] {
        let mut image = closed();
        assert!(image.len() > 2);
        let name = image.keys().nth(gone).unwrap().clone();
        image.remove(&name);
        let halt = refused(&image);
        assert_matches!(&halt, Halt::Corrupt(what) if what.contains(&format!("{name} is missing")));
    }
}

#[test]
fn segment_with_content_of_another_is_corruption() {
    let mut image = closed();
    let first = image.values().next().unwrap().clone();
    *image.values_mut().nth(1).unwrap() = first;
    assert_matches!(refused(&image), Halt::Corrupt(what) if what.contains("2.seg at byte 0: this is segment 1"));
}

#[test]
fn segment_shorter_than_header_is_corruption() {
    let mut image = closed();
    newest(&mut image).truncate(100);
    assert_matches!(refused(&image), Halt::Corrupt(_));
}

#[test]
fn segments_of_another_node_or_cluster_are_refused_with_its_name() {
    let image = closed();
    for (cluster, node) in [(CLUSTER, 2), (ClusterId([1; 16]), 1)] {
        let image = image.clone();
        let halt = on_node(0, |sim| async move {
            restore(&sim.env(1).disk, &image);
            halted(crate::wal::Wal::open(&sim.env(1).disk, crate::wal::WalOptions { cluster, node, ..options() }))
        });
        assert_matches!(&halt, Halt::WrongIdentity(what) if what.contains("node 1 of cluster"));
    }
}

/// Changes a frame header and updates its checksum.
fn forge(bytes: &mut [u8], at: usize, change: impl FnOnce(&mut [u8])) {
    change(&mut bytes[at..at + 112]);
    let crc = crc32c::crc32c(&bytes[at..at + 108]);
    bytes[at + 108..at + 112].copy_from_slice(&crc.to_le_bytes());
}

/// Changes the only frame of the first batch, and updates all checksums that cover it.
fn forge_entry(bytes: &mut [u8], change: impl FnOnce(&mut [u8])) {
    forge(bytes, 4096 + 152, change);
    let headers_crc = crc32c::crc32c(&bytes[4096 + 152..][..108]);
    bytes[4096 + 112 + 32..][..4].copy_from_slice(&headers_crc.to_le_bytes());
    let payload_crc = crc32c::crc32c(&bytes[4096 + 112..][..40]);
    forge(bytes, 4096, |header| header[76..80].copy_from_slice(&payload_crc.to_le_bytes()));
}

#[test]
fn frame_with_wrong_link_is_corruption() {
    let mut image = closed();
    forge_entry(image.values_mut().next().unwrap(), |header| header[80] ^= 1);
    assert_matches!(refused(&image), Halt::Corrupt(what) if what.contains("does not link"));
}

#[test]
fn entry_with_wrong_log_hash_is_corruption() {
    let mut image = closed();
    forge_entry(image.values_mut().next().unwrap(), |header| header[88] ^= 1);
    assert_matches!(refused(&image), Halt::Corrupt(what) if what.contains("log hash"));
}

#[test]
fn entry_out_of_order_is_corruption() {
    let mut image = closed();
    // Use the second segment, because an empty log may begin at any index.
    forge_entry(image.values_mut().nth(1).unwrap(), |header| header[64] ^= 1);
    assert_matches!(refused(&image), Halt::Corrupt(what) if what.contains("follows"));
}

#[test]
fn renamed_segment_is_corruption() {
    let image = closed();
    let (newest, _) = image.last_key_value().unwrap();
    for number in [image.len() as u64 + 1, image.len() as u64 + 7, u64::MAX] {
        let mut renamed = image.clone();
        let bytes = renamed.remove(newest).unwrap();
        renamed.insert(format!("{number:020}.seg"), bytes);
        assert_matches!(refused(&renamed), Halt::Corrupt(_), "named {number}");
    }
}

#[test]
fn frame_of_another_segment_is_corruption() {
    let mut image = closed();
    forge_entry(image.values_mut().next().unwrap(), |header| header[32] ^= 2);
    assert_matches!(refused(&image), Halt::Corrupt(what) if what.contains("belongs to segment 3"));
}

#[test]
fn frame_of_another_node_is_refused_with_its_name() {
    let mut image = closed();
    forge_entry(image.values_mut().next().unwrap(), |header| header[24] = 9);
    assert_matches!(refused(&image), Halt::WrongIdentity(what) if what.contains("written by node 9"));
}

#[test]
fn frame_of_newer_build_is_reported_as_unknown() {
    for (at, value) in [(4, 2), (5, 0), (5, 12), (6, 1), (104, 1)] {
        let mut image = closed();
        forge_entry(image.values_mut().next().unwrap(), |header| header[at] = value);
        let halt = refused(&image);
        assert_matches!(halt, Halt::UnknownEntry(_), "byte {at} = {value}: {halt}");
    }
}

#[test]
fn read_verifies_frames() {
    on_node(1, |sim| async move {
        let wal = open(&sim).unwrap();
        let log = wal.partition(P);
        for index in 0..10 {
            append(&log, vec![payload_entry(1, index, vec![index as u8; 1500])]).await.unwrap();
        }
        let disk = &sim.env(1).disk;
        let path = Path::new(DIR).join("wal/00000000000000000001.seg");
        let good = read_file(disk, &path);
        assert_eq!(log.entries(0..1, 1).unwrap().len(), 1);
        // Damage the header, then the payload of the second frame.
        for (at, what) in [(4096 + 152 + 40, "header"), (4096 + 152 + 112 + 700, "payload of entry 0@1")] {
            let mut bad = good.clone();
            bad[at] ^= 4;
            write_file(disk, &path, &bad);
            let error = log.entries(0..1, 1).unwrap_err();
            assert_eq!(error.kind(), std::io::ErrorKind::InvalidData);
            assert!(error.to_string().contains(what), "{error}");
        }
        // Write an intact frame of the same partition to the wrong offset.
        let mut bad = good.clone();
        let frame = good[4096 + 152..][..112 + 1504].to_vec();
        let header = Header::decode(frame[..112].try_into().unwrap()).unwrap();
        assert_eq!(header.frame_len(), frame.len() as u64);
        let second = 4096 + 152 + frame.len() + 152;
        bad[second..][..frame.len()].copy_from_slice(&frame);
        write_file(disk, &path, &bad);
        assert!(log.entries(1..2, 1).unwrap_err().to_string().contains("expected (cluster"), "a misdirected write");
        write_file(disk, &path, &good);
        assert_eq!(log.entries(0..10, 1 << 20).unwrap().len(), 10);
    });
}

/// Each header ends with its own checksum. A checksum over whole headers would therefore be the same for all batches.
#[test]
fn frame_of_another_batch_is_corruption() {
    let with_vote = |term: u64| {
        on_node(1, move |sim| async move {
            let wal = open(&sim).unwrap();
            wal.partition(P).save_vote(Vote { term, node: 1, committed: false }).await.unwrap();
            wal.close().await;
            image(&sim.env(1).disk)
        })
    };
    let (mut ours, mut theirs) = (with_vote(5), with_vote(6));
    let vote = 4096 + 152..4096 + 152 + 136;
    assert_ne!(newest(&mut ours)[vote.clone()], newest(&mut theirs)[vote.clone()]);
    newest(&mut ours)[vote.clone()].copy_from_slice(&newest(&mut theirs)[vote]);
    assert_matches!(refused(&ours), Halt::Corrupt(_), "both frames are intact, and first in their partition");
}

#[test]
fn segment_header_of_newer_build_is_reported_as_unknown() {
    for at in [5, 7, 104, 2000, 4091] {
        let mut image = closed();
        let header = &mut newest(&mut image)[..4096];
        header[at] = 1;
        let crc = crc32c::crc32c(&header[..4092]);
        header[4092..].copy_from_slice(&crc.to_le_bytes());
        let halt = refused(&image);
        assert_matches!(halt, Halt::UnknownEntry(_), "byte {at}: {halt}");
    }
}
