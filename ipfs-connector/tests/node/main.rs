//! Tests of the IPFS nodes that the connector supports. The test cases in `cases` run against the embedded node,
//! kubo-sim, and real Kubo daemons if `ipfs` is on the PATH. The other modules test features of a single kind of node.

mod cases;
mod crash;
mod dag;
mod embedded;
mod exchanges;
mod fake_kubo;
mod kubo;
mod kubo_sim;
mod sweep;
