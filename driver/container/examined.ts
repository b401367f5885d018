/** The results of a container's examination (examine.ts). */
import type { Exposure, Subject } from './exposure.ts'
import type { Container } from './record.ts'
import type { Origin } from './records-file.ts'

/** The reason why a container could not be compared with its image. */
export interface ImageFailure {
  readonly reason: string
  readonly isTemporary: boolean
}

/** A container with the decision about its interfaces. */
export interface Examined {
  /** A hook of Compose has the labels of its service here. */
  readonly container: Container
  readonly originOf: (label: string) => Origin | undefined
  readonly imageFailure: ImageFailure | undefined
  readonly exposure: Exposure
  /** Whether the decision may change when Docker responds. */
  readonly isUncertain: boolean
}

/** A container with the origins of its labels. */
export type Labelled = Omit<Examined, 'exposure' | 'isUncertain'> & Pick<Subject, 'lack'>
