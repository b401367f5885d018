#!/usr/bin/env node
/**
 * The program `mm-ctl`, which nova runs to plug and unplug machines. Nova only logs a failure, and
 * starts the machine without its network: so an agent that is being restarted is waited for.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { agentSocket } from './agent-socket.ts'
import { Client } from './client.ts'
import { CliError } from './error.ts'

const usage = 'usage: mm-ctl --bind-port PORT INTERFACE | --unbind-port PORT'
const limits = { patienceMs: 15_000, retryMs: 200 } as const

/** Resolves with the exit status. */
async function run([option, port, name, ...rest]: readonly string[]): Promise<number> {
  if (option === '--bind-port' && name !== undefined && rest.length === 0)
    return ask('plug', { port, interface: name })
  if (option === '--unbind-port' && port !== undefined && name === undefined)
    return ask('unplug', { port })
  console[option === '--help' ? 'log' : 'error'](usage)
  return option === '--help' ? 0 : 2
}

async function ask(call: string, body: object): Promise<number> {
  const client = new Client({ socketPath: agentSocket() })
  const deadline = performance.now() + limits.patienceMs
  for (;;) {
    try {
      await client.call('POST', `/neutron/${call}`, body)
      return 0
    } catch (error) {
      if (!(error instanceof CliError)) throw error
      const isFinal = /^(NOT_FOUND|INVALID|CONFLICT)/.test(String(error.cause))
      if (isFinal || performance.now() > deadline) {
        console.error(`mm-ctl: ${error.message}`)
        return 1
      }
    } finally {
      client.close()
    }
    await sleep(limits.retryMs)
  }
}

process.exitCode = await run(process.argv.slice(2))
