// Gives the addon the CAs that Node's own connections trust.

import { readFileSync } from "node:fs";
import tls from "node:tls";

import { session } from "./session.js";

let shared = "";

export function shareCas(): void {
  const { getCACertificates = oldDefaults } = tls as { getCACertificates?: () => readonly string[] };
  const pem = getCACertificates().join("\n");
  if (pem !== shared) session().send({ op: "trust", pem });
  shared = pem;
}

/** Before version 22.15, Node does not list the CAs in use. The addon reads OpenSSL's store by itself. */
function oldDefaults(): readonly string[] {
  const { NODE_EXTRA_CA_CERTS: file, NODE_OPTIONS } = process.env;
  const bundled = [NODE_OPTIONS, ...process.execArgv].join().includes("--use-openssl-ca")
    ? []
    : tls.rootCertificates;
  try {
    return file ? [...bundled, readFileSync(file, "utf8")] : bundled;
  } catch {
    // Node has already warned about the unreadable file at start-up.
    return bundled;
  }
}
