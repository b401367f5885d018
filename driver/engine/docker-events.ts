/** Docker's event stream. An event only signals a change, so the agent needs few of its fields. */
import { Readable } from 'node:stream'
import type Dockerode from 'dockerode'

const types = ['network', 'container', 'service', 'node'] as const

/** The actions that change a listing. Health checks cause several others every few seconds for each container. */
const actions = [
  'create',
  'update',
  'remove',
  'destroy',
  'prune',
  'connect',
  'disconnect',
  'start',
  'restart',
  'stop',
  'die',
  'rename',
] as const

/** The actions that change whether a container serves. Docker sends `health_status: STATUS` only for a change. */
const conditionActions = ['kill', 'pause', 'unpause', 'health_status'] as const

/** Returns whether an event reports only a container's condition. */
export function isOfCondition({ action }: DockerEvent): boolean {
  return conditionActions.some((known) => action?.startsWith(known))
}

/** A change in Docker. The type `any` means that events may have been lost. */
export interface DockerEvent {
  readonly type: (typeof types)[number] | 'any'
  readonly action?: string | undefined
  /** The object, or undefined if any object of the type may have changed. */
  readonly id?: string | undefined
  /** The labels of a container, or the `container` that has joined or left a network. */
  readonly attributes?: Readonly<Record<string, string>> | undefined
}

/** The receiver of a stream. */
export interface DockerEvents {
  handle(event: DockerEvent): void
  /** Called once if the stream ends before it is closed. */
  ended(): void
}

interface Message {
  readonly Type?: string
  readonly Action?: string
  readonly Actor?: { readonly ID?: string; readonly Attributes?: Readonly<Record<string, string>> }
}

/** Passes events to a receiver until the signal is aborted. Resolves when the stream is open. */
export async function subscribe(
  docker: Dockerode,
  events: DockerEvents,
  abortSignal: AbortSignal,
): Promise<void> {
  // A reload of the daemon's settings becomes an event of the type `any`.
  const event = [...actions, ...conditionActions, 'reload' as const]
  const filters = { type: [...types, 'daemon' as const], event }
  const stream = await docker.getEvents({ filters, abortSignal })
  let partial = ''
  let hasEnded = false
  const end = () => {
    if (!hasEnded && !abortSignal.aborted) events.ended()
    hasEnded = true
  }
  stream.setEncoding('utf8')
  stream.on('data', (chunk) => {
    const lines = `${partial}${chunk}`.split('\n')
    partial = lines.pop() ?? ''
    for (const line of lines) events.handle(readEvent(line))
  })
  stream.on('error', end).on('close', end).on('end', end)
  if (stream instanceof Readable) abortSignal.addEventListener('abort', () => stream.destroy())
}

function readEvent(line: string): DockerEvent {
  try {
    const { Type, Action, Actor }: Message = JSON.parse(line)
    const type = types.find((known) => known === Type) ?? 'any'
    return { type, action: Action, id: Actor?.ID || undefined, attributes: Actor?.Attributes }
  } catch {
    return { type: 'any' }
  }
}
