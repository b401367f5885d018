/**
 * The containers whose lists an old Compose has probably dropped. Debian 13's Compose accepts the `driver_opts` of a
 * service, but does not pass them to Docker. The only remaining sign of an egress list is its `dns` line.
 */
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import type { Store } from '../../topology/store/store.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { DockerMirror } from '../engine/mirror.ts'

const required = '2.27.1'

/** Reports the containers of such a Compose that name the DNS proxy, but have no policy. */
export function reportOldCompose(scope: Scope, store: Store, docker: DockerMirror): void {
  const findings = scope.findings()
  const lacksPolicy = ({ endpoints }: DockerContainer) => {
    const own = endpoints.flatMap(({ id }) => store.get('endpoint', id) ?? [])
    return own.length > 0 && own.every(({ policy }) => policy === undefined)
  }
  const loop = scope.loop({
    name: 'old-compose',
    firstMs: idle,
    triggers: [onEvent(docker.updates, (update) => update === 'containers')],
    async pass() {
      const suspects = (docker.containers ?? []).filter(isOfOldCompose).filter(lacksPolicy)
      await docker.inspections.complete(suspects.map(({ id }) => id))
      findings.set(
        suspects
          .filter(({ id }) => docker.inspections.get(id)?.config?.dnsServers[0] === dnsProxyAddress)
          .map(({ name }) => ({ code: 'compose-too-old', container: name, required })),
      )
    },
  })
  scope.onCheck(() => loop.run())
}

function isOfOldCompose({ labels }: DockerContainer): boolean {
  // A container also inherits the version of the Compose that has built its image, but not the hash.
  if (labels['com.docker.compose.config-hash'] === undefined) return false
  const version = labels['com.docker.compose.version'] ?? ''
  // Compose 1 rejects the key.
  return version.startsWith('2.') && version.localeCompare(required, 'en', { numeric: true }) < 0
}
