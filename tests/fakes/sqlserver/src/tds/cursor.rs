//! Reads untrusted client bytes. Every read is bounds-checked, so no input causes a panic, and nothing is allocated
//! before its bytes have arrived.

/// The client sent a malformed message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("malformed {0} from the client")]
pub struct MalformedTdsMessage(pub &'static str);

/// A reader over the bytes of one TDS message. It also stores the name of the message, for use in error messages.
#[derive(Debug, Clone)]
pub struct ByteCursor<'a> {
    message_name: &'static str,
    rest: &'a [u8],
}

impl<'a> ByteCursor<'a> {
    pub fn new(message_name: &'static str, bytes: &'a [u8]) -> Self {
        Self { message_name, rest: bytes }
    }

    /// Returns an error that names this message as malformed.
    pub fn malformed(&self) -> MalformedTdsMessage {
        MalformedTdsMessage(self.message_name)
    }

    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Returns the next byte without consuming it.
    pub fn peek(&self) -> Option<u8> {
        self.rest.first().copied()
    }

    /// Consumes and returns the next `count` bytes.
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], MalformedTdsMessage> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or_else(|| self.malformed())?;
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], MalformedTdsMessage> {
        Ok(self.take(N)?.try_into().expect("take gives as many bytes as were asked for"))
    }

    pub fn u8(&mut self) -> Result<u8, MalformedTdsMessage> {
        Ok(self.array::<1>()?[0])
    }

    pub fn u16(&mut self) -> Result<u16, MalformedTdsMessage> {
        Ok(u16::from_le_bytes(self.array()?))
    }

    /// Reads a big-endian `u16`. The PRELOGIN message is big-endian, unlike the other TDS messages.
    pub fn u16_big_endian(&mut self) -> Result<u16, MalformedTdsMessage> {
        Ok(u16::from_be_bytes(self.array()?))
    }

    pub fn u32(&mut self) -> Result<u32, MalformedTdsMessage> {
        Ok(u32::from_le_bytes(self.array()?))
    }

    pub fn i32(&mut self) -> Result<i32, MalformedTdsMessage> {
        Ok(i32::from_le_bytes(self.array()?))
    }

    pub fn u64(&mut self) -> Result<u64, MalformedTdsMessage> {
        Ok(u64::from_le_bytes(self.array()?))
    }

    /// Reads a string of `units` UTF-16 code units.
    pub fn text(&mut self, units: usize) -> Result<String, MalformedTdsMessage> {
        Ok(utf16(self.take(units * 2)?))
    }

    /// Reads a B_VARCHAR: a string with a one-byte length prefix.
    pub fn b_varchar(&mut self) -> Result<String, MalformedTdsMessage> {
        let units = self.u8()?;
        self.text(usize::from(units))
    }
}

/// Decodes little-endian UTF-16. Invalid sequences become the replacement character, and a trailing odd byte is
/// ignored.
pub fn utf16(bytes: &[u8]) -> String {
    let units = bytes.as_chunks().0.iter().map(|pair| u16::from_le_bytes(*pair));
    char::decode_utf16(units).map(|unit| unit.unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
}
