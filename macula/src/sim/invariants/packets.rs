use crate::limits;

/// Checks that a packet fits into a datagram, together with the byte that identifies its content.
pub(crate) fn fits(packet: &[u8]) -> Result<(), String> {
    if packet.len() < limits::MAX_DATAGRAM_BYTES {
        return Ok(());
    }
    Err(format!("oversized packet of {} bytes", packet.len()))
}
