//! The entry points of the keeper's fuzz targets in `tests/fuzz`. They exist only in unit tests and
//! under cargo-fuzz.

pub use crate::saved_table::fuzz::keeper_table;
pub use crate::start::fuzz::exec_image;

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    fn run_seeds(name: &str, target: fn(&[u8])) {
        let directory =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fuzz/seeds").join(name);
        let seeds: Vec<_> =
            fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()).collect();
        assert!(!seeds.is_empty(), "{name} has no seeds");
        for seed in seeds {
            println!("{}", seed.display());
            target(&fs::read(seed).unwrap());
        }
    }

    #[test]
    fn the_table_target_accepts_its_seeds() {
        run_seeds("keeper_table", super::keeper_table);
    }

    #[test]
    fn the_image_target_accepts_its_seeds() {
        run_seeds("exec_image", super::exec_image);
    }
}
