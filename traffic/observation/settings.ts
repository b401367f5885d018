/** The settings of an observed service that a suggested file must keep, or cannot override. */
import { z } from 'zod'
import type { Container } from '../../driver/container/record.ts'
import { knowsOverride } from '../../names/compose.ts'
import {
  containerOptionNames,
  policyOptionNames,
  readBoolean,
  readUnfiltered,
  unfilteredLabel,
} from '../../names/option-names.ts'
import { dnsProxyAddress, dnsProxyAddress6 } from '../../topology/policy/list.ts'

const portsSchema = z
  .array(z.object({ port: z.number(), protocol: z.string(), hostAddress: z.string() }))
  .optional()

/** The stored form of the settings. */
export const settingsSchema = z.object({
  /** The creation time of the container. The newest container of a service shows its current file. */
  createdMs: z.number(),
  /** The service's own DNS servers, without the proxy. */
  dnsServers: z.array(z.string()),
  /** The version of Compose, if that has created the container. Some builds leave it empty. */
  compose: z.string().optional(),
  /** The files that Compose has loaded. This and the next four fields are absent from the records of 0.3.0. */
  files: z.array(z.string()).optional(),
  isOneOff: z.boolean().optional(),
  isOfSwarm: z.boolean().optional(),
  published: portsSchema,
  /** The ports that VIPs publish. */
  vipPorts: portsSchema,
  hasGroupsLabel: z.boolean(),
  /** `options` has the keys of the endpoint's options that would defeat the suggested labels. */
  networks: z.array(
    z.object({ name: z.string(), isMidonet: z.boolean(), options: z.array(z.string()) }),
  ),
})

/** The settings of a service. */
export type ServiceSettings = z.infer<typeof settingsSchema>

/** An image can set the labels that name the files. An endpoint has at most as many ports. */
const limits = { files: 16, path: 1_024, ports: 4_096 } as const

const { ingress, egress, observe } = policyOptionNames
const { securityGroups } = containerOptionNames

/** Returns the settings of a container, unless Docker has only listed it. `isMidonet` takes the name of a network. */
export function settingsOf(
  container: Container,
  isMidonet: (network: string) => boolean,
): ServiceSettings | undefined {
  const { config, compose, labels, createdMs, service, source, swarmService } = container
  if (config === undefined) return undefined
  // The lists need no change for a network that is open on purpose, or for the one that the agent closes in Swarm.
  const settled = [
    ...readUnfiltered(labels[unfilteredLabel]).flatMap((key) => [
      key,
      `${service?.project}_${key}`,
    ]),
    ...(swarmService === undefined ? [] : ['ingress']),
  ]
  const networks = container.networks.filter(({ name }) => !settled.includes(name))
  const proxies: readonly string[] = [dnsProxyAddress, dnsProxyAddress6]
  return {
    createdMs: createdMs || 0,
    dnsServers: [...new Set(config.dnsServers)].filter((server) => !proxies.includes(server)),
    compose: compose?.version,
    ...(source && {
      files: source.files.slice(0, limits.files).map((file) => file.slice(0, limits.path)),
    }),
    ...(compose?.isOneOff && { isOneOff: true }),
    ...(swarmService !== undefined && { isOfSwarm: true }),
    published: config.bindings
      .slice(0, limits.ports)
      .map(({ port, protocol, hostAddress }) => ({ port, protocol, hostAddress })),
    hasGroupsLabel: securityGroups in labels,
    networks: networks.map(({ name, options = {} }) => ({
      name,
      isMidonet: isMidonet(name),
      options: [
        ...[ingress, egress, securityGroups].filter((key) => key in options),
        ...(readBoolean(options[observe] ?? '') === true ? [observe] : []),
      ],
    })),
  }
}

/** Returns whether a service's tool knows the YAML tag `!override`. */
export function canOverride({ compose }: ServiceSettings): boolean {
  return compose !== undefined && knowsOverride(compose)
}

/** Returns whether a container may be of one of the `jobs` of Compose 5.6. Its labels do not show that. */
export function mayBeJob({ compose = '', isOneOff }: ServiceSettings): boolean {
  return isOneOff === true && isAtLeast(compose, '5.6.0') === true
}

function isAtLeast(compose: string, first: string): boolean | undefined {
  const version = /\d+\.\d+\.\d+/.exec(compose)?.[0]
  return version === undefined
    ? undefined
    : version.localeCompare(first, 'en', { numeric: true }) >= 0
}

/**
 * Returns a file that Compose loads by itself: the override, or else the main file. Compose loads only one of four
 * names of an override, so a new one could disable another, or be ignored.
 */
export function fileOf({ files = [] }: ServiceSettings): string | undefined {
  return files.find((file) => /(^|\/)(docker-)?compose\.override\.ya?ml$/.test(file)) ?? files[0]
}
