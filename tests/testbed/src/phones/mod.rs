//! Users who behave like those of phones. The benchmarks and the counts of the simulation
//! send the same stanzas.

pub mod population;
pub mod stanzas;
