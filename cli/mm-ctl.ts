#!/usr/bin/env node
/**
 * The program `mm-ctl`, which nova runs to plug and unplug machines. Nova only logs a failure, and
 * starts the machine without its network: so an agent that is being restarted is waited for.
 *
 * It runs once for each port, and loading is most of its time: node:http would add a third.
 */
import { connect } from 'node:net'
import { agentSocket } from './agent-socket.ts'

const usage = 'usage: mm-ctl --bind-port PORT INTERFACE | --unbind-port PORT'
const limits = {
  patienceMs: 15_000,
  retryMs: 200,
  answerMs: 30_000,
  answerSizeMax: 65_536,
} as const

/** Why a call was not done. `isFinal`: it would be refused again. */
interface Failure {
  readonly message: string
  readonly isFinal: boolean
}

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

/** By HTTP/1.0, whose answer is all that comes until the connection ends (RFC 1945 section 7.2.2). */
function post(path: string, call: string, body: string): Promise<Failure | undefined> {
  const head = `POST /neutron/${call} HTTP/1.0\r\ncontent-type: application/json`
  return new Promise((resolve) => {
    const socket = connect(path).setEncoding('utf8')
    const fail = (message: string) => {
      resolve({ message, isFinal: false })
      socket.destroy()
    }
    let answer = ''
    socket.on('data', (part) => {
      answer += part
      if (answer.length > limits.answerSizeMax) fail('the answer is too long')
    })
    socket.on('end', () => resolve(failureOf(answer)))
    socket.on('error', (error) => fail(explain(path, error)))
    socket.setTimeout(limits.answerMs, () => fail('the agent does not answer'))
    socket.write(`${head}\r\ncontent-length: ${Buffer.byteLength(body)}\r\n\r\n${body}`)
  })
}

function failureOf(answer: string): Failure | undefined {
  const status = /^HTTP\/1\.\d (\d+)/.exec(answer)?.[1]
  if (status === '200') return undefined
  try {
    const { message, code } = JSON.parse(answer.slice(answer.indexOf('\r\n\r\n')))
    const isFinal = /^(NOT_FOUND|INVALID|CONFLICT)/.test(code)
    return { message: message ?? `the agent answered ${status}`, isFinal }
  } catch {
    return { message: 'the agent ended before it had answered', isFinal: false }
  }
}

function explain(path: string, { code, message }: NodeJS.ErrnoException): string {
  if (code === 'EACCES') return `${path} is for root only; try sudo`
  if (code !== 'ENOENT' && code !== 'ECONNREFUSED') return message
  return `no agent runs here (nothing listens at ${path}); start one: midonet agent`
}

process.exitCode = await run(process.argv.slice(2))
