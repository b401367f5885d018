#!/usr/bin/env node
/** The `midonet-netavark` executable, which Podman runs as a netavark plugin. */
import { readFileSync } from 'node:fs'
import { runNetavark } from './cni/netavark.ts'

const { version } = JSON.parse(readFileSync(new URL('../../package.json', import.meta.url), 'utf8'))
const { status, reply } = await runNetavark(
  process.argv.slice(2),
  process.env,
  process.stdin,
  version,
)
if (reply !== undefined) console.log(JSON.stringify(reply))
process.exitCode = status
