/** Single hosts without Docker, named h1, h2 and so on, on which tests run the commands that messages print. */
import { hostName, makeCore, makeHosts, namespace, removeNamespaces } from './hosts.ts'
import { Stage } from './stage.ts'

const cli = new URL('../../bundle/cli.js', import.meta.url).pathname

/** The result of a command. `text` has both of its outputs. */
export interface Output {
  readonly code: number
  readonly text: string
}

/** Starts the hosts, each with its own host name. */
export async function startNamedHosts(
  count: number,
  settings: Readonly<Record<string, string>> = {},
): Promise<readonly Stage[]> {
  makeCore(1500)
  makeHosts({ count })
  const stages = Array.from({ length: count }, (_, index) => {
    const machine = namespace(hostName(index))
    const named = ['--uts', 'sh', '-c', `hostname h${index + 1}; exec "$@"`, 'sh']
    return new Stage(
      { ...machine, spawn: (...words) => machine.spawn('unshare', ...named, ...words) },
      process.env.MIDONET_TEST_DATAPATH ?? 'ebpf',
      { MIDONET_DOCKER_SOCKET: '/nonexistent/docker.sock', ...settings },
    )
  })
  await Promise.all(stages.map((stage) => stage.startAgent()))
  return stages
}

/** Ends the agents and their etcd, and removes the hosts. */
export async function closeNamedHosts(stages: readonly Stage[]): Promise<void> {
  for (const stage of stages) {
    await stage.stopAgent('TERM')
    await stage.clean()
    await stage.close()
  }
  removeNamespaces()
}

/** Runs a line of shell in which `midonet` is the command of that host. */
export async function type(stage: Stage, line: string): Promise<Output> {
  const script = `midonet() { MIDONET_RUN_DIR=${stage.dir}/run ${process.execPath} ${cli} "$@"; }
exec 2>&1
${line}`
  const { code, stdout } = await stage.machine.run('sh', '-c', script)
  return { code, text: stdout }
}

/** Runs a line that must succeed, and returns its output. @throws Error */
export async function mustType(stage: Stage, line: string): Promise<string> {
  const { code, text } = await type(stage, line)
  if (code !== 0) throw new Error(`${line} exited with ${code}:\n${text}`)
  return text
}

/** Returns the part of a message that a pattern matches, or its first group. @throws Error if there is none */
export function remedyIn(text: string, pattern: RegExp): string {
  const match = pattern.exec(text)
  if (match === null) throw new Error(`no ${pattern} in:\n${text}`)
  return match[1] ?? match[0]
}

/** Drops the packets that arrive at a host and match an nftables expression. Returns a function that ends it. */
export async function block(stage: Stage, match: string): Promise<() => Promise<string>> {
  const chain = `chain in { type filter hook input priority -10; ${match} drop; }`
  await mustType(stage, `nft 'table inet blocked { ${chain}; }'`)
  return () => mustType(stage, 'nft delete table inet blocked')
}
