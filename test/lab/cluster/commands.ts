/**
 * The commands that tests type on the hosts of a cluster. This file and state.ts work with both kinds of hosts: those
 * with Docker (docker-hosts.ts), and those that have only a network namespace (light-hosts.ts).
 */
import { cli } from '../bundle.ts'
import { EngineError, type Result } from '../engine.ts'

/** A machine with an agent. */
export interface Host {
  run(command: string, ...words: string[]): Promise<Result>
  /** Reads a route of the agent's API. */
  ask<T>(path: string): Promise<T>
}

/** Runs a shell script in which `midonet` is the command of this tree. `text` has both of its outputs. */
export async function type(host: Host, ...words: readonly string[]) {
  const script = `midonet() { ${process.execPath} ${cli} "$@"; }; exec 2>&1\n${words.join(' ')}`
  const { code, stdout } = await host.run('sh', '-ec', script)
  return { code, text: stdout.trim() }
}

/** Runs a script, and returns both outputs. @throws EngineError when it fails */
export async function mustType(host: Host, ...words: readonly string[]): Promise<string> {
  const { code, text } = await type(host, ...words)
  if (code !== 0) throw new EngineError(`${words.join(' ')} exited with ${code}:\n${text}`)
  return text
}

/** Runs `midonet`, and returns its standard output. @throws EngineError when it fails */
export async function must(host: Host, ...words: string[]): Promise<string> {
  const { code, stdout, stderr } = await host.run(process.execPath, cli, ...words)
  if (code === 0) return stdout.trim()
  throw new EngineError(`midonet ${words.join(' ')} exited with ${code}: ${stdout}${stderr}`)
}

/** Runs `midonet`, which may fail, and returns both outputs. */
export async function outputOf(host: Host, ...words: string[]): Promise<string> {
  return (await type(host, 'midonet', ...words)).text
}

/** Returns the part of a message that a pattern matches, or its first group. @throws EngineError if there is none */
export function remedyIn(text: string, pattern: RegExp): string {
  const match = pattern.exec(text)
  if (match === null) throw new EngineError(`no ${pattern} in:\n${text}`)
  return match[1] ?? match[0]
}

/** Runs the command that a message names, by default at its end. @throws EngineError when it fails */
export function obey(host: Host, message: string, pattern = /(?:run|:) ((?:midonet|docker) .*)$/) {
  return mustType(host, remedyIn(message, pattern))
}

/** Drops the packets that arrive at a host and match an nftables expression. Returns a function that ends it. */
export async function block(host: Host, match: string): Promise<() => Promise<string>> {
  const chain = `chain in { type filter hook input priority -10; ${match} drop; }`
  await mustType(host, `nft 'table inet blocked { ${chain}; }'`)
  return () => mustType(host, 'nft delete table inet blocked')
}
