//! Packet loss and delay of a link.

use std::{ops::Range, time::Duration};

use crate::rng::Rng;

/// How long TCP waits for an acknowledgement before the first retransmission. The time doubles with
/// each one (RFC 6298, with the minimum of Linux).
const RETRANSMIT_AFTER: Duration = Duration::from_millis(200);
/// The maximum time before a retransmission.
const RETRANSMIT_AFTER_MAX: Duration = Duration::from_secs(120);

/// Packet loss and delay of a link. The default is a perfect link.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkQuality {
    /// Lost packets, in percent.
    pub loss_percent: u64,
    /// The range of packet delays in milliseconds. An empty range means no delay.
    pub delay_ms: Range<u64>,
}

impl NetworkQuality {
    /// Returns the delay of one packet.
    fn delay(&self, rng: &mut Rng) -> Duration {
        if self.delay_ms.is_empty() {
            Duration::ZERO
        } else {
            rng.ms(self.delay_ms.clone())
        }
    }

    /// Returns the delay of a datagram, or `None` if it is lost.
    pub(super) fn datagram_delay(&self, rng: &mut Rng) -> Option<Duration> {
        let delay = self.delay(rng);
        (!rng.percent(self.loss_percent)).then_some(delay)
    }

    /// Returns the delay of a TCP segment, including its retransmissions.
    pub(super) fn segment_delay(&self, rng: &mut Rng) -> Duration {
        let mut delay = self.delay(rng);
        let mut retransmit = RETRANSMIT_AFTER;
        while retransmit <= RETRANSMIT_AFTER_MAX && rng.percent(self.loss_percent) {
            delay += retransmit;
            retransmit *= 2;
        }
        delay
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_neither_loses_nor_delays() {
        let quality = NetworkQuality::default();
        let mut rng = Rng::new(1, 0);
        assert_eq!(quality.datagram_delay(&mut rng), Some(Duration::ZERO));
        assert_eq!(quality.segment_delay(&mut rng), Duration::ZERO);
    }

    #[test]
    fn datagrams_are_lost_and_delayed_as_configured() {
        let quality = NetworkQuality {
            loss_percent: 30,
            delay_ms: 50..150,
        };
        let mut rng = Rng::new(1, 0);
        let arrived: Vec<Duration> = (0..10_000)
            .filter_map(|_| quality.datagram_delay(&mut rng))
            .collect();
        assert!(
            (6_800..7_200).contains(&arrived.len()),
            "{} of 10,000",
            arrived.len()
        );
        let range = Duration::from_millis(50)..Duration::from_millis(150);
        assert!(arrived.iter().all(|delay| range.contains(delay)));
    }

    #[test]
    fn lost_segments_are_retransmitted_with_doubling_delays() {
        let quality = NetworkQuality {
            loss_percent: 30,
            delay_ms: 0..0,
        };
        let mut rng = Rng::new(1, 0);
        let delays: Vec<u128> = (0..10_000)
            .map(|_| quality.segment_delay(&mut rng).as_millis())
            .collect();
        for (delay, most, least) in [(0, 7_200, 6_800), (200, 2_250, 1_950), (600, 730, 530)] {
            let times = delays.iter().filter(|found| **found == delay).count();
            assert!(
                (least..most).contains(&times),
                "{delay} ms: {times} of 10,000"
            );
        }
    }

    #[test]
    fn a_segment_arrives_even_if_all_packets_are_lost() {
        let quality = NetworkQuality {
            loss_percent: 100,
            delay_ms: 0..0,
        };
        let mut rng = Rng::new(1, 0);
        assert!(quality.segment_delay(&mut rng) > RETRANSMIT_AFTER_MAX / 2);
    }
}
