/** Fails a test file if the code in its process violates an invariant. */
import { violationWarning } from '../runtime/invariant.ts'

process.on('warning', (warning) => {
  if (warning.name === violationWarning) throw warning
})
