#!/usr/bin/env node
/** The `midonet-netavark` executable, which Podman runs as a netavark plugin. */

import { readVersion } from '../files/installation.ts'
import { runNetavark } from './cni/netavark.ts'

const { status, reply, warning } = await runNetavark(
  process.argv.slice(2),
  process.env,
  process.stdin,
  readVersion(),
)
if (reply !== undefined) console.log(JSON.stringify(reply))
if (warning !== undefined) console.error(warning)
process.exitCode = status
