/**
 * The migration of the state directory to the current formats. Each step recognizes old data by its content, so there
 * is no version file, and nothing is written for current data. An interrupted step is repeated at the next start.
 *
 * The other files of the state directory, and those of the run directory, have only gained optional fields.
 */
import { errorMessage } from '../values/error.ts'
import { migrateContainerRecords, noteUpgrade } from './container-records.ts'
import { migrateObservations } from './observations.ts'

/** Old data that cannot be converted. An agent that started without it could leave a container unfiltered. */
export class StateMigrationError extends Error {
  override readonly name = 'StateMigrationError'
  readonly code = 'MIGRATION_FAILED'
}

/**
 * Converts the files of earlier versions. Call it before anything reads them. `holdEndpoints` closes endpoints until
 * the driver has decided about them again, and ignores unknown ids. @throws StateMigrationError
 */
export async function migrateStateDirectory(
  stateDir: string,
  holdEndpoints: (ids: readonly string[]) => Promise<unknown>,
): Promise<void> {
  try {
    await migrateContainerRecords(stateDir, holdEndpoints)
    noteUpgrade(stateDir)
    migrateObservations(stateDir)
  } catch (cause) {
    throw new StateMigrationError(
      `cannot convert the files of an earlier version in ${stateDir} (${errorMessage(cause)}); ` +
        'no data is lost, so correct the cause and start the agent again',
      { cause },
    )
  }
}
