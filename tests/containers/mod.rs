//! Containers as services, under real container runtimes. These tests need root and `make needs`.

mod applies;
mod compose;
mod docker_engine;
mod docker_outages;
mod engines;
mod host;
mod images;
mod over_time;
mod podman;
mod volumes;
