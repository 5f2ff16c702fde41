use crate::limits;

/// Checks that a packet fits into a datagram, together with the byte that identifies its content.
pub(in super::super) fn fits(packet: &[u8]) -> Result<(), String> {
    if packet.len() < limits::DATAGRAM {
        return Ok(());
    }
    Err(format!("oversized packet of {} bytes", packet.len()))
}
