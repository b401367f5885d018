#!/usr/bin/env node
/** The `midonet-cli` executable. */
import { runCli } from './shell/main.ts'

process.exitCode = await runCli(process.argv.slice(2))
