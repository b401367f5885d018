/** fast-check with the seed of this run. Tests import it from here, so that none draws its own seed. */
import fc from 'fast-check'
import { isLong, seed, soakMs } from './effort.ts'

// The search has dozens of properties, so each gets a tenth of the time of a soak.
fc.configureGlobal({
  seed,
  includeErrorInReport: true,
  ...(isLong && { interruptAfterTimeLimit: soakMs / 10 }),
})

export default fc
