//! Detects that the machine has lost the address at which published ports are reached, for example because a DHCP
//! server has assigned another one.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};

use tracing::{info, warn};

/// Whether programs on this machine can bind to an address. Unknown problems do not count as a missing address.
fn can_bind(address: IpAddr) -> bool {
    let bound = UdpSocket::bind((address, 0));
    !bound.is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

/// Checks the worker's address.
#[derive(Debug)]
pub struct AddressMonitor {
    address: IpAddr,
    /// An agent in a network namespace of its own never has the machine's address, although published ports do.
    was_present: bool,
    is_missing: bool,
}

impl AddressMonitor {
    /// The address counts as missing only if the machine has it now.
    pub fn new(address: IpAddr) -> Self {
        Self { address, was_present: can_bind(address), is_missing: false }
    }

    /// Returns whether the machine has lost the address since the monitor was created. Logs changes.
    pub fn observe(&mut self) -> bool {
        let (address, is_missing) = (self.address, self.was_present && !can_bind(self.address));
        match (self.is_missing, is_missing) {
            (false, true) => warn!(
                %address,
                "this machine has lost the worker's address: restore it, or restart the agent with another `address`"
            ),
            (true, false) => info!(%address, "this machine has the worker's address again"),
            _ => {}
        }
        self.is_missing = is_missing;
        is_missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An address for documentation, which no machine has.
    const FOREIGN: [u8; 4] = [192, 0, 2, 1];

    #[test]
    fn an_address_is_missing_if_the_machine_had_it_and_has_lost_it() {
        assert!(!AddressMonitor::new([127, 0, 0, 1].into()).observe());
        let mut foreign = AddressMonitor::new(FOREIGN.into());
        assert!(!foreign.observe(), "the agent may be in a network namespace of its own");
        foreign.was_present = true;
        assert!(foreign.observe());
    }
}
