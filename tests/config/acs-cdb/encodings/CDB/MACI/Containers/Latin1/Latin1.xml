<?xml version="1.0" encoding="iso-8859-1"?>
<!-- Kühlung -->
<Container xmlns="urn:schemas-cosylab-com:Container:1.0" ImplLang="cpp"/>
