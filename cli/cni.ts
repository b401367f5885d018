#!/usr/bin/env node
/** The `midonet-cni` executable, which container runtimes run as a CNI plugin. */

import { readVersion } from '../files/installation.ts'
import { runCni } from './cni/command.ts'
import { versions } from './cni/result.ts'

// Nomad runs each plugin without a command, and reads the version from the text that the reference plugins print.
if (process.env.CNI_COMMAND === undefined && process.env.CNI_CONTAINERID === undefined)
  console.error(
    `CNI midonet-cni plugin v${readVersion()}\nCNI protocol versions supported: ${versions.join(', ')}`,
  )
else process.exitCode = await runCni(process.env, process.stdin, process.stdout)
