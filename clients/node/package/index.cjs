const { version, platforms } = require("./package.json");
const platform = require("./platform.cjs");

if (!platforms.includes(platform)) {
  throw new Error(
    `it has no library for ${platform}, only for ${platforms.join(", ")}; build one with clients/node/pack.mjs in ` +
      "leasehold's repository, or use `leasehold serve` with an http:// URL",
  );
}

module.exports = { version, Session: require(`./${platform}.node`).Session };
