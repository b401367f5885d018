/** The endpoints of steady-load.ts and group-load.ts: namespaces on the bridge under test. */
import { type ChildProcess, spawn } from 'node:child_process'
import { runTool } from './flow-sides.ts'

/** A namespace with one interface, whose other end is one of the bridge's. */
export function furnish(name: string, link: string, mac: string, prefix: string): void {
  runTool('ip', ['netns', 'add', name])
  const ends = ['type', 'veth', 'peer', 'name', 'eth0', 'netns', name, 'address', mac]
  runTool('ip', ['link', 'add', link, ...ends])
  runTool('ip', ['link', 'set', link, 'up'])
  runTool('ip', ['-n', name, 'addr', 'add', prefix, 'dev', 'eth0'])
  runTool('ip', ['-n', name, 'link', 'set', 'lo', 'up'])
  runTool('ip', ['-n', name, 'link', 'set', 'eth0', 'up'])
}

/** Starts a command in an endpoint. */
export function inside(name: string, ...command: readonly string[]): ChildProcess {
  return spawn('ip', ['netns', 'exec', name, ...command], { stdio: 'ignore' })
}

/** Runs a command in endpoint a and returns its output. @throws LoadError */
export function client(...command: readonly string[]): string {
  return runTool('ip', ['netns', 'exec', 'a', ...command])
}
