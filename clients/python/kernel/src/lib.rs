//! Binds the crate `training` to Python. `src/atoll/_kernel.pyi` has the types, and that crate documents the methods.

use arrow_array::{Array as _, ArrayRef, RecordBatch};
use arrow_pyarrow::{PyArrowType, ToPyArrow as _};
use proto::panic_guard::catch_decoder_panic;
use pyo3::{create_exception, exceptions::PyException, prelude::*};
use std::{path::PathBuf, sync::Arc};
use training::{Error, LocalSettings};

create_exception!(atoll._kernel, PlanError, PyException, "The plan is damaged, or too new.");
create_exception!(atoll._kernel, DataError, PyException, "The rows are damaged.");

type Batch = PyArrowType<RecordBatch>;

/// Runs the kernel while other threads can run Python. Even a panic becomes an ordinary exception.
fn run<T: Send>(py: Python<'_>, work: impl FnOnce() -> Result<T, Error> + Send) -> PyResult<T> {
    let result = py.detach(|| catch_decoder_panic(work));
    result.map_err(|panic| DataError::new_err(panic.to_string()))?.map_err(|error| match error {
        Error::Plan(problem) => PlanError::new_err(problem),
        Error::Disk(error) => error.into(),
        Error::Damaged(_) | Error::Cancelled => DataError::new_err(error.to_string()),
    })
}

fn to_python<'py>(py: Python<'py>, array: &ArrayRef) -> PyResult<Bound<'py, PyAny>> {
    array.to_data().to_pyarrow(py)
}

#[pyclass(frozen)]
struct Plan(Arc<training::Plan>);

#[pymethods]
impl Plan {
    #[new]
    fn new(py: Python<'_>, views: &str, erasures: Vec<Option<Batch>>) -> PyResult<Self> {
        let erasures: Vec<_> =
            erasures.into_iter().map(|batch| batch.map(|batch| batch.0)).collect();
        run(py, || training::Plan::new(views, &erasures)).map(|plan| Self(Arc::new(plan)))
    }

    fn needs_merge(&self) -> bool {
        self.0.needs_merge()
    }

    fn merge_surveys(&self, py: Python<'_>, surveys: Vec<String>) -> PyResult<String> {
        run(py, || self.0.merge_surveys(&surveys))
    }

    fn read_field<'py>(
        &self,
        py: Python<'py>,
        view: usize,
        name: &str,
        events: Batch,
    ) -> PyResult<Bound<'py, PyAny>> {
        to_python(py, &run(py, || self.0.read_field(view, name, &events.0))?)
    }

    fn find_read_events<'py>(
        &self,
        py: Python<'py>,
        view: usize,
        column: usize,
        step: usize,
        events: Batch,
    ) -> PyResult<Bound<'py, PyAny>> {
        to_python(py, &run(py, || self.0.find_read_events(view, column, step, &events.0))?)
    }
}

#[pyclass(frozen)]
struct LocalJob(training::LocalJob);

#[pymethods]
impl LocalJob {
    #[classattr]
    const BYTES_PER_EXAMPLE: usize = training::LocalJob::BYTES_PER_EXAMPLE;

    #[new]
    fn new(
        plan: &Plan,
        example_count: u32,
        row_count: usize,
        thread_bytes: usize,
        folder: PathBuf,
    ) -> Self {
        let settings = LocalSettings { example_count, row_count, thread_bytes, folder };
        Self(training::LocalJob::new(Arc::clone(&plan.0), &settings))
    }

    fn cancel(&self) {
        self.0.cancel();
    }

    fn add_examples(&self, py: Python<'_>, examples: Batch) -> PyResult<()> {
        run(py, || self.0.add_examples(&examples.0))
    }

    fn select(&self, py: Python<'_>, views: Vec<usize>, rows: Batch) -> PyResult<()> {
        run(py, || self.0.select(&views, &rows.0))
    }

    fn begin_merge(&self, py: Python<'_>) -> PyResult<usize> {
        run(py, || self.0.begin_merge())
    }

    fn merge(&self, py: Python<'_>, bucket: usize) -> PyResult<()> {
        run(py, || self.0.merge(bucket))
    }

    fn surveys(&self) -> String {
        self.0.surveys()
    }

    fn begin_sweep(&self, py: Python<'_>, coverage: &str) -> PyResult<usize> {
        run(py, || self.0.begin_sweep(coverage))
    }

    fn sweep(&self, py: Python<'_>, bucket: usize) -> PyResult<()> {
        run(py, || self.0.sweep(bucket))
    }

    fn begin_assembly(&self, py: Python<'_>) -> PyResult<usize> {
        run(py, || self.0.begin_assembly())
    }

    fn assemble(&self, py: Python<'_>, bucket: usize, emit: Py<PyAny>) -> PyResult<()> {
        let mut failure = None;
        let result = run(py, || {
            self.0.assemble(bucket, |batch| {
                failure = Python::attach(|py| emit.call1(py, (PyArrowType(batch),)).err());
                failure.as_ref().map_or(Ok(()), |_| Err(Error::Cancelled))
            })
        });
        failure.map_or(result, Err)
    }
}

#[pyclass]
struct Task(training::Task);

#[pymethods]
impl Task {
    #[new]
    #[pyo3(signature = (plan, coverage=None, *, only_surveys=false))]
    fn new(
        py: Python<'_>,
        plan: &Plan,
        coverage: Option<&str>,
        only_surveys: bool,
    ) -> PyResult<Self> {
        run(py, || training::Task::new(Arc::clone(&plan.0), coverage, only_surveys)).map(Self)
    }

    fn add_examples(&mut self, py: Python<'_>, examples: Batch) -> PyResult<Batch> {
        run(py, || self.0.add_examples(&examples.0)).map(PyArrowType)
    }

    fn select(&mut self, py: Python<'_>, views: Vec<usize>, rows: Batch) -> PyResult<Batch> {
        run(py, || self.0.select(&views, &rows.0)).map(PyArrowType)
    }

    fn merge(&mut self, py: Python<'_>, records: Option<Batch>) -> PyResult<Batch> {
        run(py, || self.0.merge(records.as_ref().map(|batch| &batch.0))).map(PyArrowType)
    }

    fn sweep(&mut self, py: Python<'_>, records: Batch) -> PyResult<Batch> {
        run(py, || self.0.sweep(&records.0)).map(PyArrowType)
    }

    fn assemble(&mut self, py: Python<'_>, records: Option<Batch>) -> PyResult<Vec<Batch>> {
        let batches = run(py, || self.0.assemble(records.as_ref().map(|batch| &batch.0)))?;
        Ok(batches.into_iter().map(PyArrowType).collect())
    }

    fn surveys(&self) -> String {
        self.0.surveys()
    }
}

#[pyclass(frozen)]
struct Expressions(training::Expressions);

#[pymethods]
impl Expressions {
    #[new]
    fn new(py: Python<'_>, program: &str) -> PyResult<Self> {
        run(py, || training::Expressions::new(program)).map(Self)
    }

    fn evaluate(&self, py: Python<'_>, inputs: Batch) -> PyResult<Batch> {
        run(py, || self.0.evaluate(&inputs.0)).map(PyArrowType)
    }
}

#[pyfunction]
fn measure<'py>(
    py: Python<'py>,
    batch: Batch,
    kind: &str,
    categories: Vec<String>,
) -> PyResult<(&'static str, Bound<'py, PyAny>)> {
    let (name, numbers) = run(py, || training::measure(&batch.0, kind, &categories))?;
    Ok((name, to_python(py, &numbers)?))
}

#[pyfunction]
fn narrow<'py>(
    py: Python<'py>,
    batch: Batch,
    stored_type: &str,
    kind: &str,
) -> PyResult<Bound<'py, PyAny>> {
    to_python(py, &run(py, || training::narrow(&batch.0, stored_type, kind))?)
}

#[pymodule(name = "_kernel")]
mod kernel {
    #[pymodule_export]
    use super::{DataError, Expressions, LocalJob, Plan, PlanError, Task, measure, narrow};

    #[pymodule_export]
    const VERSION: &str = training::VERSION;
}
