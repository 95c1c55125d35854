//! Containers as services, under real container runtimes. These tests need root and `make needs`.

mod podman;
mod volumes;
