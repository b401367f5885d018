/**
 * The answer for containers that cannot reach the DNS proxy because they have only internal networks. An old Docker
 * does not respond if it cannot forward a query, so each lookup would take the client's whole timeout. A socket in the
 * container answers SERVFAIL instead, as later versions of Docker do.
 *
 * Its route is in the table `default`, which Linux consults last. A network with a default route therefore takes
 * precedence whenever the container has one.
 */
import type { OpenContainer } from '../../datapath/link.ts'
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import { hostCidr } from '../../topology/cidr.ts'
import { dnsProxyAddress, dockerResolver } from '../../topology/policy/list.ts'
import type { Reader } from '../../topology/store/store.ts'
import { hasCode } from '../../values/error.ts'
import type { Containers } from '../container/containers.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import type { Sandboxes } from '../sandboxes.ts'
import type { EngineDns } from './engine-dns.ts'
import type { Redirect } from './redirect.ts'
import { NameServer } from './server.ts'

/** RT_TABLE_DEFAULT of linux/rtnetlink.h. */
const lastTable = 253

const fromLoopback: Redirect = {
  address: dockerResolver,
  takesAllNames: true,
  filter: (_, port) => `table ip midonet-internal
delete table ip midonet-internal
table ip midonet-internal {
  chain output {
    type nat hook output priority -101;
    oif lo ip daddr ${dnsProxyAddress} udp dport 53 dnat to ${dockerResolver}:${port}
  }
}
`,
}

/** The dependencies of `answerUnrouted`. */
export interface UnroutedDependencies {
  readonly store: Reader
  readonly docker: DockerMirror
  readonly containers: Pick<Containers, 'records' | 'inspections'>
  readonly engineDns: Pick<EngineDns, 'isOld' | 'daemon'>
  readonly sandboxes: Sandboxes
  readonly openContainer: OpenContainer
}

/** Keeps a socket in each container that needs one. */
export function answerUnrouted(scope: Scope, dependencies: UnroutedDependencies): void {
  const { docker } = dependencies
  const servers = new Map<string, NameServer>()
  const closeOthers = (wanted: readonly string[]) => {
    for (const [sandbox, server] of servers) {
      if (wanted.includes(sandbox)) continue
      server.close()
      servers.delete(sandbox)
    }
  }
  scope.onClose(() => closeOthers([]))
  scope.loop({
    name: 'dns-unrouted-proxy',
    firstMs: idle,
    triggers: [onEvent(docker.updates, (update) => update === 'containers')],
    pass: async () => {
      const wanted = await findSandboxes(dependencies)
      closeOthers(wanted)
      const errors: unknown[] = []
      for (const sandbox of wanted.filter((server) => !servers.has(server)))
        try {
          servers.set(sandbox, await serve(dependencies, sandbox))
        } catch (error) {
          // The namespace of a container that has just stopped is gone.
          if (!hasCode(error, 'ENOENT', 'EINVAL')) errors.push(error)
        }
      if (errors.length > 0) throw errors[0]
    },
  })
}

/** Returns the namespaces of the containers that have an internal network, and the proxy as their DNS server. */
async function findSandboxes({ store, docker, containers, engineDns }: UnroutedDependencies) {
  const found = (engineDns.isOld ? (docker.containers ?? []) : []).flatMap(({ id, endpoints }) => {
    const internal = endpoints.find(({ network }) => store.get('network', network)?.internal)
    const sandbox = internal && store.get('endpoint', internal.id)?.sandbox
    return sandbox === undefined ? [] : { id, sandbox }
  })
  if (found.length === 0) return []
  await containers.inspections.complete(found.map(({ id }) => id))
  const [fallback] = engineDns.daemon().servers
  return found.flatMap(({ id, sandbox }) => {
    const [first = fallback] = containers.records.get(id)?.config?.dnsServers ?? []
    return first === dnsProxyAddress ? sandbox : []
  })
}

async function serve({ sandboxes, openContainer }: UnroutedDependencies, sandbox: string) {
  const server = new NameServer(sandboxes, sandbox, fromLoopback)
  const links = sandboxes.enter(sandbox, () => openContainer({ path: '/proc/thread-self/ns/net' }))
  try {
    await server.serve(new Map())
    links.addRoute('lo', { dst: hostCidr(dnsProxyAddress), table: lastTable })
    return server
  } catch (error) {
    server.close()
    throw error
  } finally {
    links.close()
  }
}
