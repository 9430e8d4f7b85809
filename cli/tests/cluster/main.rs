//! quoratectl as a process beside members that run in the test.

mod backup;
mod check;
mod command;
mod completion;
mod doctor;
mod input;
mod lock;
mod login;
mod mirror;
mod names;
mod server;
mod terminal;
