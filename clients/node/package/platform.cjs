const { existsSync, readFileSync } = require("node:fs");

/** Alpine can have a glibc beside its own libc, so this looks at what the process has loaded. */
function libc() {
  const maps = "/proc/self/maps";
  return existsSync(maps) && readFileSync(maps, "latin1").includes("/ld-musl-") ? "musl" : "gnu";
}

/** Such as `linux-x64-gnu` or `darwin-arm64`. */
module.exports = [process.platform, process.arch, ...(process.platform === "linux" ? [libc()] : [])].join(
  "-",
);
