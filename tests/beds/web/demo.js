// A service for demo.toml. It uses some CPU and memory and prints a line now and then. SIGUSR2 makes it fail.

const [cpu, mebibytes] = process.argv.slice(2).map(Number);
const memory = Buffer.alloc(mebibytes << 20, 1);
let frame = 0;

process.on("SIGHUP", () => console.log("\x1b[32mINFO\x1b[0m configuration reloaded"));
process.on("SIGUSR2", () => {
  console.log("\x1b[1;31mERROR\x1b[0m cannot write frame: connection reset by peer");
  process.exit(1);
});
console.log(`\x1b[32mINFO\x1b[0m started with ${memory.length >> 20} MiB of buffers`);
setInterval(() => {
  const until = performance.now() + cpu * 10 * (0.5 + Math.random());
  while (performance.now() < until);
  frame += 1;
  console.log(frame % 7 ? `\x1b[32mINFO\x1b[0m frame ${frame} done` : `\x1b[33mWARN\x1b[0m frame ${frame} took longer than expected`);
}, 1000);
