#!/usr/bin/env node
/**
 * The `mm-ctl` executable, which Nova runs to plug and unplug VM interfaces. If the command fails, Nova only
 * logs the error and starts the VM without a network. The command therefore waits for a restarting agent.
 *
 * Nova runs it once per port, and module loading dominates its run time. It avoids node:http, which would add
 * a third to that time.
 */
import { connect } from 'node:net'
import { agentSocket } from './agent-socket.ts'

const usage = 'usage: mm-ctl --bind-port PORT INTERFACE | --unbind-port PORT'
const limits = {
  patienceMs: 15_000,
  retryMs: 200,
  responseMs: 30_000,
  responseSizeMax: 65_536,
} as const

/** A failed call. `isFinal` means that a retry would fail in the same way. */
interface Failure {
  readonly message: string
  readonly isFinal: boolean
}

/** Runs the command and returns the exit status. */
async function run([option, port, name, ...rest]: readonly string[]): Promise<number> {
  if (option === '--bind-port' && name !== undefined && rest.length === 0)
    return callAgent('plug', { port, interface: name })
  if (option === '--unbind-port' && port !== undefined && name === undefined)
    return callAgent('unplug', { port })
  console[option === '--help' ? 'log' : 'error'](usage)
  return option === '--help' ? 0 : 2
}

async function callAgent(call: string, body: object): Promise<number> {
  const path = agentSocket()
  const deadline = Date.now() + limits.patienceMs
  for (;;) {
    const failure = await post(path, call, JSON.stringify(body))
    if (failure === undefined) return 0
    if (failure.isFinal || Date.now() > deadline) {
      console.error(`mm-ctl: ${failure.message}`)
      return 1
    }
    await new Promise((resolve) => setTimeout(resolve, limits.retryMs))
  }
}

/** Sends an HTTP/1.0 request, whose response ends when the connection closes (RFC 1945 section 7.2.2). */
function post(path: string, call: string, body: string): Promise<Failure | undefined> {
  const head = `POST /neutron/${call} HTTP/1.0\r\ncontent-type: application/json`
  return new Promise((resolve) => {
    const socket = connect(path).setEncoding('utf8')
    const fail = (message: string) => {
      resolve({ message, isFinal: false })
      socket.destroy()
    }
    let response = ''
    socket.on('data', (part) => {
      response += part
      if (response.length > limits.responseSizeMax) fail("the agent's response is too large")
    })
    socket.on('end', () => resolve(failureOf(response)))
    socket.on('error', (error) => fail(explain(path, error)))
    socket.setTimeout(limits.responseMs, () => fail('the agent did not respond; check its log'))
    socket.write(`${head}\r\ncontent-length: ${Buffer.byteLength(body)}\r\n\r\n${body}`)
  })
}

function failureOf(response: string): Failure | undefined {
  const status = /^HTTP\/1\.\d (\d+)/.exec(response)?.[1]
  if (status === '200') return undefined
  try {
    const { message, code } = JSON.parse(response.slice(response.indexOf('\r\n\r\n')))
    const isFinal = /^(NOT_FOUND|INVALID|CONFLICT)/.test(code)
    return { message: message ?? `the agent returned HTTP status ${status}`, isFinal }
  } catch {
    return { message: 'the agent closed the connection without a response', isFinal: false }
  }
}

function explain(path: string, { code, message }: NodeJS.ErrnoException): string {
  if (code === 'EACCES') return `permission denied for ${path}; run the command as root`
  if (code !== 'ENOENT' && code !== 'ECONNREFUSED') return message
  return `the agent is not running (cannot connect to ${path}); start it with: midonet agent`
}

process.exitCode = await run(process.argv.slice(2))
