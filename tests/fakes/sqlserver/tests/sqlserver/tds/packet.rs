//! Assembling messages from packets, and splitting messages into packets.

use baton_sqlserver::tds::cursor::MalformedTdsMessage;
use baton_sqlserver::tds::packet::{
    HEADER_LEN, MessageAssemblyError, PacketWriter, TdsClientMessage, TdsMessageAssembler, TdsPacketType, split,
};
use bytes::{BufMut as _, BytesMut};

fn packet(kind: u8, status: u8, body: &[u8]) -> Vec<u8> {
    let length = u16::try_from(body.len() + HEADER_LEN).unwrap().to_be_bytes();
    [&[kind, status, length[0], length[1], 0, 0, 1, 0], body].concat()
}

#[test]
fn packet_is_parsed_only_when_complete() {
    let whole = packet(0x01, 1, b"abc");
    for length in 0..whole.len() {
        let mut received = BytesMut::from(&whole[..length]);
        assert_eq!(split(&mut received), Ok(None), "{length}");
        assert_eq!(received.len(), length);
    }
    let mut received = BytesMut::from([whole.as_slice(), &[0x06]].concat().as_slice());
    let taken = split(&mut received).unwrap().unwrap();
    assert_eq!((taken.kind, &taken.body[..], &received[..]), (TdsPacketType::Batch, &b"abc"[..], &[0x06][..]));
}

#[test]
fn invalid_packet_header_is_rejected_immediately() {
    for header in [[0x00, 1, 0, 9, 0, 0, 1, 0], [0x16, 3, 1, 0, 0, 0, 1, 0], [0x01, 1, 0, 7, 0, 0, 1, 0]] {
        assert!(split(&mut BytesMut::from(&header[..])).is_err(), "{header:?}");
    }
}

fn add(
    assembly: &mut TdsMessageAssembler,
    kind: u8,
    status: u8,
    body: &[u8],
) -> Result<Option<TdsClientMessage>, MessageAssemblyError> {
    let packet = split(&mut BytesMut::from(packet(kind, status, body).as_slice())).unwrap().unwrap();
    assembly.add(packet)
}

#[test]
fn packets_are_assembled_into_messages() {
    let mut assembly = TdsMessageAssembler::new(8);
    assert_eq!(add(&mut assembly, 0x01, 0x08, b"abc"), Ok(None));
    let whole = add(&mut assembly, 0x01, 1, b"de").unwrap().unwrap();
    assert_eq!((whole.kind, whole.reset, &whole.body[..]), (TdsPacketType::Batch, true, &b"abcde"[..]));
    // A packet of another type arrives mid-message.
    assert_eq!(add(&mut assembly, 0x01, 0, b"abc"), Ok(None));
    assert_eq!(add(&mut assembly, 0x03, 1, b"de"), Err(MalformedTdsMessage("message").into()));
    // The message exceeds the size limit.
    assert_eq!(add(&mut assembly, 0x01, 0, b"abcde"), Ok(None));
    assert_eq!(add(&mut assembly, 0x01, 1, b"fghi"), Err(MessageAssemblyError::TooLong { limit: 8 }));
    // The client withdraws the message with the ignore bit.
    assert_eq!(add(&mut assembly, 0x01, 0, b"abc"), Ok(None));
    assert_eq!(add(&mut assembly, 0x01, 3, b""), Ok(None));
    let after = add(&mut assembly, 0x01, 1, b"x").unwrap().unwrap();
    assert_eq!(&after.body[..], b"x");
}

/// Returns the length and the status byte of each TDS packet in `packets`.
fn packet_lengths_and_statuses(mut packets: BytesMut) -> Vec<(usize, u8)> {
    let mut shape = Vec::new();
    while let Some(status) = packets.get(1).copied() {
        let packet = split(&mut packets).unwrap().unwrap();
        shape.push((packet.body.len() + HEADER_LEN, status));
    }
    assert!(packets.is_empty());
    shape
}

#[test]
fn only_last_packet_has_end_of_message_bit() {
    for (length, expected) in [
        (0, vec![(8, 1)]),
        (1, vec![(9, 1)]),
        (504, vec![(512, 1)]),
        (505, vec![(512, 0), (9, 1)]),
        (1008, vec![(512, 0), (512, 1)]),
    ] {
        let mut outbox = PacketWriter::new(TdsPacketType::Reply, 512);
        outbox.body.put_bytes(7, length);
        assert_eq!(packet_lengths_and_statuses(outbox.end()), expected, "{length}");
    }
}

#[test]
fn flushing_partial_message_does_not_set_end_of_message_bit() {
    let mut outbox = PacketWriter::new(TdsPacketType::Reply, 512);
    outbox.body.put_bytes(7, 600);
    assert_eq!(packet_lengths_and_statuses(outbox.take_full_packets()), [(512, 0)]);
    assert_eq!(packet_lengths_and_statuses(outbox.take_buffered()), [(104, 0)]);
    assert_eq!(packet_lengths_and_statuses(outbox.take_buffered()), []);
    assert_eq!(packet_lengths_and_statuses(outbox.end()), [(8, 1)]);
}
