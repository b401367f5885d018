/** A machine whose dockerd gives the DNS proxy's address to all containers. The host's resolver is a mock on loopback. */
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { hostNamespaceOf, MockUpstream, setResolvers } from '../dns-upstream.ts'
import { Engine, outsideAddress } from '../engine.ts'

/** The address of the mock, which is that of systemd-resolved. */
export const loopback = '127.0.0.53'
/** The file survives a reboot, and the engine of another release sees it too. */
const file = '/var/lib/midonet/daemon.json'
export const daemonFlags = ['--config-file', file] as const
export const withProxy = { dns: [dnsProxyAddress] } as const

/** Returns a mock that knows two names of the machine `outside`. */
export function createUpstream(): MockUpstream {
  return new MockUpstream({
    'listed.example.test': [outsideAddress],
    'other.example.test': [outsideAddress],
  })
}

/** Replaces the settings of dockerd. */
export async function writeSettings(engine: Engine, settings: object): Promise<void> {
  await engine.sh(`printf %s "$0" >${file}`, JSON.stringify(settings))
}

/** Makes the mock the host's resolver. */
export async function useUpstream(engine: Engine, upstream: MockUpstream): Promise<void> {
  await setResolvers(engine, loopback)
  await upstream.listen(loopback, 53, hostNamespaceOf(engine))
}

/** Starts the agent, and then Docker with `settings`. */
export function startEngine(upstream: MockUpstream, settings: object): Promise<Engine> {
  return Engine.start(daemonFlags, {}, async (engine) => {
    await useUpstream(engine, upstream)
    await writeSettings(engine, settings)
  })
}

/** Returns whether a name resolves in a container, with the servers of its resolv.conf. */
export async function resolves(
  engine: Engine,
  container: string,
  name = 'other.example.test',
): Promise<boolean> {
  const { stdout } = await engine.exec(container, 'nslookup', '-type=a', name)
  return stdout.includes(`Address: ${outsideAddress}\n`)
}

/** Runs the agent's checks, as `midonet status` does, and returns the codes of its problems. */
export async function problemCodes(engine: Engine): Promise<readonly string[]> {
  const { problemDetails } = JSON.parse((await engine.midonet('status', '--json')).stdout)
  return problemDetails.map(({ code }: { code: string }) => code)
}

/** Returns the lines of `midonet doctor` about DNS. */
export async function doctorsLine(engine: Engine): Promise<string> {
  const { stdout } = await engine.midonet('doctor')
  return stdout.match(/^.* dns {2}.*$/gm)?.join('\n') ?? stdout
}
