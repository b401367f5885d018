#!/usr/bin/env node
/** The `midonet-cni` executable, which container runtimes run as a CNI plugin. */
import { runCni } from './cni/command.ts'

process.exitCode = await runCni(process.env, process.stdin, process.stdout)
