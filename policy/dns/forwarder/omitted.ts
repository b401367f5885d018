/**
 * The MidoNet endpoints for which Docker has omitted the DNS servers. It does so if another network of the container
 * has already published its ports. If that network has another driver, no endpoint shows that the container uses the
 * proxy, although its default route may now lead through MidoNet, where the forwarder is unreachable. Join corrects
 * that itself, unless it cannot read the container's files or the settings of dockerd.
 */
import type { Core } from '../../../core/core.ts'
import type { Scope } from '../../../runtime/scope.ts'
import { onEvent } from '../../../runtime/trigger.ts'
import { isDnsClient } from '../../../topology/policy/dns-proxy.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { siblingsOf } from '../../../topology/referrers.ts'

/** Makes such endpoints clients of the proxy. `isDefault` returns whether the proxy is dockerd's first server. */
export function followOmitted(
  scope: Scope,
  { store, docker, containers }: Pick<Core, 'store' | 'docker' | 'containers'>,
  isDefault: () => boolean,
): void {
  const isUnserved = (id: string) => {
    const endpoint = store.get('endpoint', id)
    const network = endpoint && store.get('network', endpoint.network)
    if (endpoint?.address === undefined || network?.internal !== false) return false
    return !isDnsClient(endpoint, siblingsOf(store, endpoint), network)
  }
  const pass = async () => {
    const suspects = (docker.containers ?? []).filter(
      ({ endpoints }) =>
        endpoints.some(({ network }) => store.get('network', network) === undefined) &&
        endpoints.some(({ id }) => isUnserved(id)),
    )
    if (suspects.length === 0) return
    await containers.inspections.complete(suspects.map(({ id }) => id))
    const ids = suspects.flatMap(({ id, endpoints }) => {
      const servers = containers.records.get(id)?.config?.dnsServers
      const usesProxy = servers?.length === 0 ? isDefault() : servers?.[0] === dnsProxyAddress
      return usesProxy ? endpoints.map((endpoint) => endpoint.id).filter(isUnserved) : []
    })
    if (ids.length === 0) return
    await store.transact((draft) => {
      for (const endpoint of ids.flatMap((id) => draft.get('endpoint', id) ?? []))
        draft.put('endpoint', { ...endpoint, usesDnsProxy: true })
    })
  }
  scope.loop({
    name: 'dns-forwarder-endpoints',
    triggers: [onEvent(docker.updates, (update) => update === 'containers')],
    pass,
  })
}
