//! Tests of behaviour that the simulator does not reach. They form one binary, because linking takes longer than the tests.

mod driver;
mod namespace;
mod status;
