//! Containers as services, under real container runtimes. These tests need root and `make needs`.

mod compose;
mod engines;
mod host;
mod over_time;
mod podman;
mod volumes;
