//! Replication factors: the minimum and maximum number of copies of a pin.

use crate::config::File;
use crate::{Error, Result};

/// The replication factors of a pin. -1 means every peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Factors {
    pub min: i32,
    pub max: i32,
}

impl Factors {
    /// Reads the default factors from the configuration. A factor of 0 means "on every peer", as in IPFS Cluster.
    pub fn configured(file: &File) -> Result<Factors> {
        let factor =
            |key: &str| i32::try_from(file.int(key)?).map_err(|_| Error::invalid(format!("{key}: out of range")));
        Factors::new(
            factor("cluster.replication_factor_min")?,
            factor("cluster.replication_factor_max")?,
            Factors { min: -1, max: -1 },
        )
        .map_err(|error| Error::invalid(error.message))
    }

    /// Checks the factors of a request, and replaces 0 with the default.
    pub fn new(min: i32, max: i32, defaults: Factors) -> Result<Factors> {
        let min = if min == 0 { defaults.min } else { min };
        let max = if max == 0 { defaults.max } else { max };
        let wrong = if min == 0 || max == 0 {
            "cluster.replication_factor_min and max must be set"
        } else if min > max {
            "cluster.replication_factor_min is larger than max"
        } else if min < -1 {
            "cluster.replication_factor_min is wrong"
        } else if max < -1 {
            "cluster.replication_factor_max is wrong"
        } else if (min == -1) != (max == -1) {
            "cluster.replication_factor_min and max must be -1 when one of them is"
        } else {
            return Ok(Factors { min, max });
        };
        Err(Error::rejected(wrong))
    }
}
