//! Tests of the load balancer: its policy alone, and the whole server with real sockets.

mod control;
mod harness;
mod outliers;
mod policy;
mod relay;
mod routes;
mod routing;
