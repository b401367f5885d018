/** The parts of `docker inspect` that never change, such as the ports that the user has asked for. */

/** A port that the user asked Docker to publish. */
export interface PortBinding {
  readonly protocol: string
  readonly port: number
  /** Empty for all addresses. */
  readonly hostAddress: string
  /** A port, a range such as `8000-8010`, or empty for any port. */
  readonly hostPort: string
}

/** The settings of a container that never change. */
export interface HostConfig {
  readonly bindings: readonly PortBinding[]
  /** The exposed ports, such as `80/tcp`. */
  readonly exposed: readonly string[]
  /** Whether the container uses the host kernel's network stack. gVisor and Kata take the addresses elsewhere. */
  readonly usesKernelStack: boolean
  /** The values of `--dns` and `--dns-search`. */
  readonly dnsServers: readonly string[]
  readonly dnsSearch: readonly string[]
  /** The addresses of `--add-host` by lower-case name, if there are any. */
  readonly extraHosts?: ReadonlyMap<string, string>
}

interface Description {
  readonly State?: { readonly Running?: boolean }
  readonly Config?: { readonly ExposedPorts?: object | null }
  readonly HostConfig?: {
    readonly Runtime?: string
    readonly Dns?: readonly string[] | null
    readonly DnsSearch?: readonly string[] | null
    readonly ExtraHosts?: readonly string[] | null
    readonly PublishAllPorts?: boolean
    readonly PortBindings?: Readonly<
      Record<string, readonly { readonly HostIp?: string; readonly HostPort?: string }[] | null>
    > | null
  }
}

/** Reads the output of `docker inspect`. Returns undefined if there is none. */
export function readHostConfig(description: unknown): HostConfig | undefined {
  const { Config, HostConfig }: Description = Object(description)
  if (HostConfig === undefined) return undefined
  const given = HostConfig.PortBindings ?? {}
  const exposed = Object.keys(Config?.ExposedPorts ?? {})
  const bindings = exposed.flatMap((name) => {
    const [port = '', protocol = 'tcp'] = name.split('/')
    const listed = given[name] ?? []
    const all = listed.length === 0 && HostConfig.PublishAllPorts === true ? [{}] : listed
    return all.map(({ HostIp = '', HostPort = '' }: (typeof listed)[number]) => ({
      protocol,
      port: Number(port),
      hostAddress: /^(0\.0\.0\.0|::)$/.test(HostIp) ? '' : HostIp,
      hostPort: HostPort === '0' ? '' : HostPort,
    }))
  })
  const hosts = (HostConfig.ExtraHosts ?? []).map((text) => {
    const [, name = '', address = ''] = /^([^:=]*)[:=](.*)$/.exec(text) ?? []
    return [name.toLowerCase(), address] as const
  })
  return {
    ...(hosts.length > 0 && { extraHosts: new Map(hosts) }),
    bindings,
    exposed,
    usesKernelStack: /runc|crun|nvidia|^$/.test(HostConfig.Runtime ?? ''),
    dnsServers: HostConfig.Dns ?? [],
    dnsSearch: HostConfig.DnsSearch ?? [],
  }
}

/** Returns whether the output of `docker inspect` describes a container that is not running. */
export function isStopped(description: unknown): boolean {
  const { State }: Description = Object(description)
  return State?.Running === false
}
