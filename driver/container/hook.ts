/** The labels of a Compose hook. Compose 5.3 to 5.5 gives it the volumes and networks of its service, but no labels. */
import { policyOptionNames, readBoolean, vipLabels } from '../../names/option-names.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { DockerDirectory } from './directory.ts'
import type { Examined, Labelled } from './examined.ts'
import { type Container, composeMarks, type Options } from './record.ts'
import type { ContainerRecords } from './records.ts'
import { isEmpty } from './remembered.ts'

/** The sources of a hook's labels. No function rejects. */
export interface HookSources {
  readonly store: Reader
  readonly records: Pick<ContainerRecords, 'get' | 'put' | 'existing'>
  readonly directory: Pick<DockerDirectory, 'read'>
  readonly examine: (container: Container) => Promise<Examined>
  /** Returns whether Compose has created a container, or undefined if that is unknown. */
  readonly prove: (container: Container) => Promise<boolean | undefined>
  /** Returns the labels of a container's image, or undefined if they are unknown. */
  readonly imageLabelsOf: (container: Container) => Promise<Options | undefined>
}

/** Adds the labels of its service to a hook, or the reason why it lacks them. */
export async function withServiceLabels(sources: HookSources, own: Labelled): Promise<Labelled> {
  const hook = own.container
  const record = findOriginal(sources, hook)
  if (record === undefined) return (await lacksLabels(sources, hook)) ? refused(own) : own
  const { container: original, originOf, imageFailure, exposure } = await sources.examine(record)
  // Observe mode needs the DNS proxy, which the hook may lack. It must not keep the service from starting.
  const isTrial =
    exposure.restricted.length === 0 &&
    readBoolean(original.labels[policyOptionNames.observe] ?? '') === true &&
    !hook.networks.some(({ endpoint }) => sources.store.get('endpoint', endpoint)?.usesDnsProxy)
  if (isEmpty(original.labels) || isTrial) return { ...own, lack: exposure.fault }
  // An image that poses as a hook must not get the labels of another container, which may allow more.
  const imageLabels = await sources.imageLabelsOf(hook)
  if (imageLabels === undefined || composeMarks.hook in imageLabels) return refused(own)
  const isTaken = (label: string) => label in original.labels && own.originOf(label) !== 'user'
  const taken = Object.entries(original.labels).filter(([label]) => isTaken(label))
  return {
    container: { ...hook, labels: { ...hook.labels, ...Object.fromEntries(taken) } },
    originOf: (label) => (isTaken(label) ? originOf(label) : own.originOf(label)),
    imageFailure: own.imageFailure ?? imageFailure,
    lack: exposure.fault,
  }
}

/** An image can set any label, but not the containers whose volumes it gets. */
function findOriginal({ records, directory }: HookSources, hook: Container): Container | undefined {
  const ids = hook.hook?.volumesFrom.filter((id) => /^[0-9a-f]{64}$/.test(id)) ?? []
  const original = ids
    .flatMap((id) => records.get(id) ?? directory.read(id) ?? [])
    .find((container) => isOfService(container, hook))
  // The comparison with the image is stored only for a container that has a record.
  if (original !== undefined && records.get(original.id) === undefined) records.put(original)
  return original
}

/** Returns whether a container that Compose has created for the service has a label that the hook needs. */
async function lacksLabels({ records, prove }: HookSources, hook: Container): Promise<boolean> {
  const hasMore = (other: Container) =>
    isOfService(other, hook) &&
    Object.keys(other.labels).some(
      (label) => !(label in hook.labels) && !label.startsWith(vipLabels.name),
    )
  for (const other of records.existing.filter(hasMore))
    if ((await prove(other)) !== false) return true
  return false
}

function isOfService({ service, compose }: Container, hook: Container): boolean {
  return (
    compose !== undefined &&
    service?.project === hook.service?.project &&
    service?.name === hook.service?.name
  )
}

function refused(own: Labelled): Labelled {
  const { name: container, service } = own.container
  const reason =
    `it is a hook of service ${service?.name}, whose labels Compose has not passed; ` +
    'upgrade Compose to 5.6 or later'
  return { ...own, lack: { code: 'label-invalid', container, reason } }
}
