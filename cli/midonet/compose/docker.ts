/** What the local engine has of Compose's projects. */
import { composeLabels } from '../../../names/compose.ts'
import { errorMessage } from '../../../values/error.ts'
import { fieldsOf } from '../../../values/fields.ts'
import { type JsonRequest, requestJson } from '../../json-request.ts'
import { CommandError } from '../error.ts'

type Labels = Readonly<Record<string, string>>

/** A container in Docker's listing. */
export interface Listed {
  readonly Id: string
  readonly Names: readonly string[]
  readonly Created: number
  readonly State: string
  readonly Labels: Labels
  readonly HostConfig?: { readonly NetworkMode?: string }
  readonly NetworkSettings?: { readonly Networks?: Readonly<Record<string, unknown>> | null } | null
}

/** The fields of a container that the listing lacks. */
export interface Details {
  readonly Image: string
  readonly Config: { readonly Image: string; readonly ExposedPorts?: object | null }
  readonly HostConfig: {
    readonly NetworkMode?: string
    readonly IpcMode?: string
    readonly PidMode?: string
    readonly VolumesFrom?: readonly string[] | null
  }
}

/** A network in Docker's listing. */
export interface Network {
  readonly Id: string
  readonly Name: string
  readonly Driver: string
  readonly Internal: boolean
  readonly EnableIPv6: boolean
  readonly IPAM?: { readonly Config?: readonly { readonly Subnet?: string }[] | null }
  readonly Options?: Labels | null
  readonly Labels?: Labels | null
}

const timeoutMs = 60_000

/** Returns whether `up` has created a container. An image may have the labels of its project, but not the hash. */
export function isReplica({ Labels }: Listed): boolean {
  return (
    composeLabels.hash in Labels &&
    Labels[composeLabels.oneOff] === 'False' &&
    !Labels[composeLabels.hook]
  )
}

/** Returns whether the user has left a container started. */
export function isStarted({ State }: Listed): boolean {
  return ['running', 'restarting', 'paused'].includes(State)
}

/** Returns whether a container has a network. */
export function isOn({ NetworkSettings }: Listed, network: string): boolean {
  return Object.hasOwn(NetworkSettings?.Networks ?? {}, network)
}

/** Returns the name of a container. It has further names for its links. */
export function nameOf({ Names, Id }: Listed): string {
  return Names.find((name) => name.lastIndexOf('/') === 0)?.slice(1) ?? Id.slice(0, 12)
}

/** Returns the service of a container. */
export function serviceOf({ Labels }: Listed): string {
  return Labels[composeLabels.service] ?? ''
}

/** The engine's API. All methods throw a CommandError. */
export class Docker {
  readonly #socketPath: string

  constructor(socketPath: string) {
    this.#socketPath = socketPath
  }

  /** Lists all containers, the newest first. */
  async containers(): Promise<readonly Listed[]> {
    const listed = (await this.#call({ path: '/containers/json?all=1' })) as readonly Listed[]
    return listed.map((container) => ({ ...container, Labels: container.Labels ?? {} }))
  }

  async networks(): Promise<readonly Network[]> {
    return (await this.#call({ path: '/networks' })) as readonly Network[]
  }

  async details({ Id }: Listed): Promise<Details> {
    return (await this.#call({ path: `/containers/${Id}/json` })) as Details
  }

  /** Returns the id and the exposed ports of an image, unless the host lacks it. */
  async image(name: string) {
    const image = await this.#call({ path: `/images/${encodeURIComponent(name)}/json` }, [404])
    return image as { readonly Id: string; readonly Config?: Details['Config'] } | undefined
  }

  async removeNetwork({ Id }: Network): Promise<void> {
    await this.#call({ path: `/networks/${Id}`, method: 'DELETE' }, [404])
  }

  async #call(request: Pick<JsonRequest, 'path' | 'method'>, absent: readonly number[] = []) {
    const socketPath = this.#socketPath
    const { status, value } = await requestJson({ ...request, socketPath, timeoutMs }).catch(
      (error) => {
        throw new CommandError(
          `cannot reach Docker at ${socketPath}: ${errorMessage(error)}; check that "docker ps" works`,
        )
      },
    )
    if (absent.includes(status)) return undefined
    if (status < 300) return value
    throw new CommandError(`Docker has refused: ${fieldsOf(value).message}`)
  }
}
